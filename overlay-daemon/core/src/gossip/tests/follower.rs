//! A subscription at a scripted engine, and what it is told.

use super::scripted::Scripted;
use super::*;
use crate::control::Follow;
use crate::counts::{Cause, Counts};
use crate::record::Reached;

pub(super) const OWN: Incarnation = Incarnation(1);

pub(super) fn counts(all: &[(Incarnation, u64)]) -> Counts {
    all.iter().map(|&(origin, number)| Serial { origin, number }).collect()
}

pub(super) struct Follower {
    pub(super) cursor: Cursor,
    pub(super) counts: Option<Counts>,
    pub(super) is_exact: bool,
    pub(super) cause: Option<Cause>,
    /// Every position that it was told.
    pub(super) told: Vec<Reached>,
}

impl Follower {
    pub(super) fn new(test: &mut Scripted, topic: &str, counts: Option<Counts>) -> Self {
        Self::with(test, Follow { topics: vec![topic.parse().unwrap()], counts, ..Follow::default() })
    }

    pub(super) fn with(test: &mut Scripted, request: Follow) -> Self {
        test.delivered();
        let counts = request.counts.clone();
        let (cursor, progress) = test.engine.subscribe(TENANT, request, true, test.now).unwrap();
        let mut follower = Self { cursor, counts, is_exact: true, cause: None, told: Vec::new() };
        follower.handle(Record::Progress(progress));
        follower.told.clear();
        follower
    }

    fn handle(&mut self, record: Record) -> Option<String> {
        match record {
            Record::Numbered(label, _) => Some(label.serial.number.to_string()),
            Record::Message { .. } => Some("ahead".to_owned()),
            Record::Gap { missed: 0, topic } => Some(format!("gap {}", topic.as_ref().map_or("*", Topic::as_str))),
            Record::Gap { missed, .. } => Some(format!("gap of {missed}")),
            Record::Progress(progress) => {
                self.cause = progress.doubt.map(|(cause, _)| cause);
                self.told.push(progress.reached.clone());
                match progress.reached {
                    Reached::Counts { counts, is_exact } => {
                        self.counts = Some(counts);
                        self.is_exact = is_exact;
                    }
                    Reached::Uncounted => self.counts = None,
                    Reached::Unchanged => {}
                }
                None
            }
            Record::Chunk(_) => None,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn take(&mut self, step: Step) -> Vec<String> {
        let (Step::Send(events) | Step::Overflow(events)) = step else { return Vec::new() };
        events.frames().filter_map(|(_, frame)| self.handle(Record::decode(frame).unwrap())).collect()
    }

    /// Offers it the new entries, each with capacity for so many frames. Returns its messages and gaps.
    pub(super) fn offer(&mut self, test: &mut Scripted, capacity: usize) -> Vec<String> {
        let engine = &mut test.engine;
        let has_news = engine.poll_news();
        engine.review_cursor(&mut self.cursor, has_news, test.now);
        let mut seen = Vec::new();
        while let Some(delivery) = engine.poll_delivery() {
            if summary::is_wanted(self.cursor.topics(), delivery.entry.topic()) {
                let step = self.cursor.offer(&delivery, engine.log_end(), capacity);
                seen.extend(self.take(step));
            }
        }
        seen
    }

    /// Reads one step.
    pub(super) fn step(&mut self, test: &Scripted, capacity: usize, mut lookups: u32) -> Vec<String> {
        let step = test.engine.read(&mut self.cursor, capacity, &mut lookups, test.now);
        self.take(step)
    }

    /// Pings, and returns its messages and gaps.
    pub(super) fn read(&mut self, test: &mut Scripted) -> Vec<String> {
        let mut seen = self.offer(test, usize::MAX);
        self.cursor.request_progress();
        while self.cursor.needs_reading() {
            match test.engine.read(&mut self.cursor, usize::MAX, &mut { u32::MAX }, test.now) {
                Step::Waiting | Step::Done => break,
                step => seen.extend(self.take(step)),
            }
        }
        seen
    }

    pub(super) fn count(&self, origin: Incarnation) -> Option<u64> {
        self.counts.as_ref().filter(|counts| counts.lists(origin)).map(|counts| counts.get(origin))
    }
}
