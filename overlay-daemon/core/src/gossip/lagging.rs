//! What a daemon knows that it lacks, and when it asks for that.

use std::collections::BTreeMap;

use crate::identity::Incarnation;
use crate::time::{Deadline, Millis};

/// The origins of which a peer has more: up to which number, and when that is asked for unless it comes by itself.
#[derive(Debug, Default)]
pub(super) struct Lagging {
    pub(super) origins: BTreeMap<Incarnation, (u64, Millis)>,
    pub(super) check: Deadline,
}

impl Lagging {
    pub(super) fn add(&mut self, origin: Incarnation, number: u64, due_at: Millis) {
        self.origins.entry(origin).or_insert((number, due_at));
        self.check.by(due_at);
    }

    pub(super) fn origins(&self) -> impl Iterator<Item = Incarnation> {
        self.origins.keys().copied()
    }
}
