//! Many rules apply only when a table is full, and the real tables take thousands of entries. So scenarios can draw tiny
//! ones.

use overlay_protocol::client::subscriber::TableSizes;

use super::random::Random;

/// The sizes of the tables that no configuration has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tables {
    /// Those of subscribers. Daemons have the same limit for the origins of a position.
    pub(super) subscriber: TableSizes,
    /// The bytes of a feed's buffer, of which an entry takes about 600.
    pub(super) buffer_bytes: usize,
    /// The flows that a daemon remembers. None leaves the real limit.
    pub(super) daemon_flows: Option<usize>,
}

impl Tables {
    pub(super) const DEFAULT: Self =
        Self { subscriber: TableSizes::DEFAULT, buffer_bytes: 64 << 10, daemon_flows: None };

    /// Draws the tables that may fill without causing a gap. Each is tiny in about half of the seeds.
    pub(super) fn draw_harmless(random: &mut Random) -> Self {
        let default = TableSizes::DEFAULT;
        let subscriber = TableSizes {
            flows: random.pick(&[2, 8, default.flows, default.flows]),
            reader_flows: random.pick(&[0, default.reader_flows]),
            sessions: random.pick(&[2, 4, default.sessions, default.sessions]),
            ..default
        };
        let buffer_bytes = random.pick(&[2 << 10, 8 << 10, Self::DEFAULT.buffer_bytes, Self::DEFAULT.buffer_bytes]);
        Self { subscriber, buffer_bytes, daemon_flows: None }
    }

    /// Draws all tables.
    pub(super) fn draw(random: &mut Random) -> Self {
        let mut tables = Self::draw_harmless(random);
        if random.one_in(4) {
            tables.subscriber.origins = random.pick(&[2, 4, 8]);
        }
        if random.one_in(4) {
            tables.daemon_flows = Some(random.pick(&[2, 8]));
        }
        tables
    }
}
