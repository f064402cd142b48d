//! Whether a daemon's values are current.
//!
//! Gossip knows whether anything can be hidden from the daemon. When that doubt ends, the values from the other side may
//! still be several hops away. So the daemon begins a *round*, in which it counts its *depth*: it has what all daemons
//! within so many hops have. That is one more than the least depth of its peers. A peer's depth counts only if it names this
//! round, and so was sent behind all its entries after the round began.
//!
//! A *holdup* says that entries still wait at some link, so that nobody gives up a write that may be among them. It is
//! highest at that link, and one less with each hop. So it can't keep itself alive in a cycle.

use crate::counts::Cause;
use crate::subscriber::Doubt;

/// The depth of a daemon that has caught up with the whole mesh.
pub(super) const SETTLED: u8 = u8::MAX;
/// No daemon is more hops away than this. The planned topology has about ten with a thousand daemons.
pub(super) const MAX_HOPS: u8 = 32;

#[derive(Debug, Default)]
pub(super) struct Currency {
    round: u32,
    depth: u8,
    holdup: u8,
    doubt: Option<Doubt>,
    /// The round has begun after gossip's last doubt.
    is_under_way: bool,
}

impl Currency {
    pub(super) fn round(&self) -> u32 {
        self.round
    }

    pub(super) fn depth(&self) -> u8 {
        self.depth
    }

    pub(super) fn holdup(&self) -> u8 {
        self.holdup
    }

    /// Each link either holds up entries itself, or has brought its peer's holdup.
    pub(super) fn update_holdup(&mut self, links: impl Iterator<Item = (bool, u8)>) {
        let of = |(is_held_up, theirs): (bool, u8)| {
            if is_held_up { MAX_HOPS } else { theirs.min(MAX_HOPS).saturating_sub(1) }
        };
        self.holdup = links.map(of).max().unwrap_or(0);
    }

    pub(super) fn doubt(&self) -> Option<Doubt> {
        self.doubt
    }

    /// The daemon has to catch up with the whole mesh again.
    pub(super) fn restart(&mut self) {
        (self.depth, self.is_under_way) = (0, false);
    }

    /// `cause` is gossip's doubt, and `depths` has each peer's depth with the round that it names. A daemon `is_behind` if
    /// it has lacked something for a long time.
    pub(super) fn update(
        &mut self,
        cause: Option<Cause>,
        (depths, daemons): (impl Iterator<Item = Option<(u32, u8)>>, usize),
        is_behind: bool,
        unix_ms: u64,
    ) {
        if cause.is_some() {
            self.restart();
        } else if self.depth < SETTLED {
            if !std::mem::replace(&mut self.is_under_way, true) {
                self.round = self.round.wrapping_add(1);
            }
            let reached = |peer: Option<(u32, u8)>| {
                peer.filter(|(round, _)| *round == self.round).map_or(0, |it| it.1.saturating_add(1))
            };
            let depth = depths.map(reached).min().unwrap_or(SETTLED).max(self.depth);
            self.depth = if usize::from(depth) >= daemons.clamp(1, MAX_HOPS.into()) { SETTLED } else { depth };
        }
        // The cause stays the same while the daemon catches up after it.
        let catching_up = (self.depth < SETTLED).then(|| self.doubt.map_or(Cause::Behind, |doubt| doubt.cause));
        let since_unix_ms = self.doubt.map_or(unix_ms, |doubt| doubt.since_unix_ms);
        let cause = cause.or(catching_up).or(is_behind.then_some(Cause::Behind));
        self.doubt = cause.map(|cause| Doubt { cause, since_unix_ms });
    }
}
