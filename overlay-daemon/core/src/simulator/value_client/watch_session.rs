//! The session that keeps a simulated client's mirror current. Like the library, it leaves a daemon that is silent or
//! isolated.

use overlay_protocol::client::values::{MOVE_MS, Mode, StaleSession, Step};
use overlay_protocol::control::json;
use overlay_protocol::frame::{AppProto, Frame};
use overlay_protocol::values::Update;

use super::app::App;
use crate::simulator::connection::{Connection, Notice, Settings};
use crate::simulator::network::{Input, Network};

/// A mirror needs a session at all times.
const WANTS_SESSION: bool = true;
/// The number of this connection among those of its client.
const CONNECTION_NUMBER: usize = 0;

pub(in crate::simulator) struct WatchSession {
    pub(in crate::simulator) connection: Connection,
    mode: Mode,
    /// When it last considered going to another daemon.
    reviewed_at: u64,
    /// How many bytes of updates it has received.
    pub(in crate::simulator) update_bytes: usize,
}

impl WatchSession {
    pub(in crate::simulator) fn new(settings: Settings, mode: Mode) -> Self {
        let connection = Connection::new(settings, CONNECTION_NUMBER).with_protocol(AppProto::VALUES);
        Self { connection, mode, reviewed_at: 0, update_bytes: 0 }
    }

    /// When to consider going to another daemon. None if the mirror is content with this one, or there is no other.
    fn next_review_at(&self, app: &mut App) -> Option<u64> {
        let may_move = app.mirror().wants_another_daemon() && self.connection.addresses.len() > 1;
        may_move.then_some(self.reviewed_at + MOVE_MS)
    }

    pub(in crate::simulator) fn poll_timeout(&self, app: &mut App) -> Option<u64> {
        let silence = app.mirror().poll_timeout().map(|at| app.clock.when(at));
        let connection = self.connection.poll_timeout(WANTS_SESSION);
        [silence, self.next_review_at(app), connection].into_iter().flatten().min()
    }

    /// Runs the mirror's timer, and leaves the daemon if another one may be better.
    pub(in crate::simulator) fn review(&mut self, app: &mut App, network: &mut Network) {
        let time = app.time(network);
        app.mirror().handle_timeout(time);
        if self.next_review_at(app).is_none_or(|at| network.now < at) {
            return;
        }
        self.reviewed_at = network.now;
        let must_leave = app.mirror().review_daemon();
        if must_leave {
            self.connection.leave(network);
        }
    }

    pub(in crate::simulator) fn handle(&mut self, input: Input, app: &mut App, network: &mut Network) {
        let time = app.time(network);
        let Some(notice) = self.connection.handle(input, WANTS_SESSION, network) else { return };
        let mut result = Ok(());
        match notice {
            Notice::Established(daemon) => {
                let request = app.mirror().handle_start(Some(daemon), self.mode, time.now);
                self.connection.start_following(json(&request), network);
            }
            Notice::Started(payload) | Notice::Frame(Frame { payload, .. }) => {
                self.update_bytes += payload.len();
                result = app.view.handle_update(app.mirror_id, Update::decode(&payload).unwrap(), time);
            }
            Notice::Pong(sent_at) => {
                let asked_at = app.clock.at(sent_at).now;
                result = app.mirror().handle_pong(asked_at, time);
            }
            Notice::Lost | Notice::Finished(_) => app.mirror().handle_disconnected(time),
        }
        if let Err(StaleSession) = result {
            self.connection.close(network);
            app.mirror().handle_disconnected(time);
        }
    }

    /// Tells the daemon of the keys that reads have added or that were evicted.
    pub(in crate::simulator) fn send_key_change(&mut self, app: &mut App, network: &mut Network) {
        if self.connection.daemon().is_none() {
            return;
        }
        match app.mirror().poll_step() {
            Some(Step::Send(change)) => self.connection.send(change.encode(), network),
            Some(Step::Restart) => unreachable!("no scenario adds keys to a session in `Mode::Fixed`"),
            None => {}
        }
    }
}
