//! A subscription, as a daemon sees it: a place in the log. It gets each entry as soon as that is logged, or falls behind
//! and reads it from the log once its queue has capacity.

use std::sync::Arc;

use bytes::Bytes;

use super::Delivery;
use super::log::{Content, Entry, Standing};
use super::message::Message;
use crate::control::MAX_TOPICS;
use crate::counts::{Cause, Counts};
use crate::identity::{TenantId, Topic, TopicFilter};
use crate::message::MessageId;
use crate::record::{Progress, Reached, Record};
use crate::time::Millis;

/// What a subscription is sent next: a gap or its progress, a message, or a gap and then a message.
#[derive(Debug)]
pub struct Events {
    notice: Option<Record>,
    /// With whether it is sent with its number.
    message: Option<(Arc<Message>, bool)>,
}

impl Events {
    pub(super) fn gap(missed: u32, topic: Option<Topic>) -> Self {
        Self { notice: Some(Record::Gap { missed, topic }), message: None }
    }

    pub(super) fn progress(progress: Progress) -> Self {
        Self { notice: Some(Record::Progress(progress)), message: None }
    }

    /// The number of its messages: 0 or 1.
    pub(super) fn messages(&self) -> u32 {
        self.message.is_some().into()
    }

    /// The number of its frames.
    pub(super) fn len(&self) -> usize {
        usize::from(self.notice.is_some()) + self.message.as_ref().map_or(0, |(message, _)| message.frames.len())
    }

    /// The payload of each frame, with the attributes of its message.
    pub fn frames(&self) -> impl Iterator<Item = (u8, Bytes)> {
        let of_message = self.message.iter().flat_map(|(message, is_numbered)| {
            message.frames(*is_numbered).map(|frame| (message.envelope.attributes, frame))
        });
        self.notice.iter().map(|notice| (0, notice.encode())).chain(of_message)
    }
}

/// The result of reading for a subscription.
#[derive(Debug)]
pub enum Step {
    /// Queue these, and read on.
    Send(Events),
    /// The same, for a gap because the subscriber has read too slowly.
    Overflow(Events),
    /// There is more, but no capacity or no time for it now.
    Full,
    /// The daemon can't say yet where the subscription begins.
    Waiting,
    /// It has everything, and gets new entries by [`Cursor::offer`].
    Done,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// It will begin with these counts, after this message, or at [`Cursor::since`]. `reports` says whether a lack of
    /// history is a gap.
    Waiting {
        counts: Option<Counts>,
        after: Option<MessageId>,
        reports: bool,
    },
    /// It reads the log. At least `missed` of its messages were logged meanwhile. `is_slow` once it has failed to keep up.
    Behind {
        missed: u32,
        is_slow: bool,
    },
    Live,
}

/// What a follower was told.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) cause: Option<Cause>,
    pub(super) is_counting: bool,
    /// When, and whether events have followed.
    pub(super) at: Millis,
    pub(super) is_outdated: bool,
    /// It is to be told its position once it has read the log.
    pub(super) is_due: bool,
    /// What it is to be told before it reads the log.
    pub(super) first: Option<Reached>,
}

/// The state of a subscription.
#[derive(Debug)]
pub struct Cursor {
    pub(super) tenant: TenantId,
    pub(super) topics: Vec<TopicFilter>,
    pub(super) phase: Phase,
    pub(super) began_at: Millis,
    /// The position in the log of the first entry that it may lack, and of the first one that was not offered to it.
    pub(super) next: u64,
    pub(super) offered: u64,
    /// It skips what was published earlier.
    pub(super) since: Millis,
    /// It skips what these counts cover.
    pub(super) floor: Counts,
    pub(super) counts_bytes: u64,
    /// The topics of the gaps that it gets next.
    pub(super) gaps: Vec<Option<Topic>>,
    /// The losses before this position in the log were reported when it began.
    pub(super) reported: u64,
    /// The topic of its last gap, which also stands for later ones before this position.
    pub(super) last_gap: Option<(Option<Topic>, u64)>,
    /// It is not offered new entries any more, so its position must not follow the log.
    pub(super) is_ending: bool,
    /// None for a subscription without counted positions.
    pub(super) told: Option<Told>,
}

impl Cursor {
    /// What it asks for.
    #[must_use]
    pub fn topics(&self) -> &[TopicFilter] {
        &self.topics
    }

    /// An estimate of the bytes that its counts take. It never changes.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.counts_bytes
    }

    /// The position in the log of its next entry, if it is behind.
    #[must_use]
    pub fn behind_at(&self) -> Option<u64> {
        matches!(self.phase, Phase::Behind { .. }).then_some(self.next)
    }

    /// Whether [`Engine::read`](super::Engine::read) has anything to do for it.
    #[must_use]
    pub fn needs_reading(&self) -> bool {
        !matches!(self.phase, Phase::Live) || !self.gaps.is_empty() || self.told.as_ref().is_some_and(|it| it.is_due)
    }

    /// Has a follower told its position, as soon as it has read the log.
    pub fn request_progress(&mut self) {
        self.told.iter_mut().for_each(|told| told.is_due |= !self.is_ending);
    }

    /// From now on it is offered nothing: it reads the log from `log_end` to its end once more.
    pub fn handle_drain(&mut self, log_end: u64) {
        match self.phase {
            Phase::Waiting { .. } => (self.phase, self.told) = (Phase::Live, None),
            Phase::Live if self.told.is_some() => {
                (self.phase, self.next) = (Phase::Behind { missed: 0, is_slow: true }, log_end);
            }
            Phase::Live | Phase::Behind { .. } => {}
        }
        self.request_progress();
        self.is_ending = true;
    }

    /// Offers it a new entry with one of its topics. Its queue has `capacity` for so many frames.
    pub fn offer(&mut self, Delivery { position, entry }: &Delivery, log_end: u64, capacity: usize) -> Step {
        if matches!(self.phase, Phase::Waiting { .. }) || *position < self.offered {
            return Step::Done;
        }
        self.offered = position + 1;
        let Some(events) = self.events(*position, entry) else { return Step::Done };
        let count = events.messages();
        match &mut self.phase {
            Phase::Behind { missed, .. } => *missed = missed.saturating_add(count),
            _ if events.len() > capacity => {
                (self.phase, self.next) = (Phase::Behind { missed: count, is_slow: true }, *position);
                return Step::Full;
            }
            _ => return self.send(events, log_end),
        }
        Step::Done
    }

    /// What it gets for an entry with one of its topics.
    pub(super) fn events(&self, position: u64, entry: &Entry) -> Option<Events> {
        let is_covered = !self.floor.is_empty() && entry.serials().any(|serial| self.floor.covers(serial));
        if entry.standing == Standing::Hidden || entry.published_at() < self.since || is_covered {
            return None;
        }
        let missed = match &entry.content {
            Content::Loss(_) if position < self.reported => return None,
            Content::Loss(loss) => loss.missed,
            Content::Message(..) if entry.standing == Standing::Late => 0,
            Content::Message(message, missed) => {
                // A follower knows better what it has missed: it may have had these messages from another daemon.
                let missed =
                    Some(u32::try_from(*missed).unwrap_or(u32::MAX)).filter(|it| *it > 0 && self.told.is_none());
                let notice = missed.map(|missed| Record::Gap { missed, topic: entry.topic().cloned() });
                let is_numbered = self.told.is_some() && entry.standing == Standing::InOrder;
                return Some(Events { notice, message: Some((Arc::clone(message), is_numbered)) });
            }
        };
        let is_told =
            self.last_gap.as_ref().is_some_and(|(topic, end)| position < *end && topic.as_ref() == entry.topic());
        (!is_told).then(|| Events::gap(missed, entry.topic().cloned()))
    }

    pub(super) fn send(&mut self, mut events: Events, log_end: u64) -> Step {
        self.told.iter_mut().for_each(|told| told.is_outdated = true);
        if let (Some(Record::Gap { topic, .. }), None) = (&mut events.notice, &events.message) {
            self.last_gap = Some((topic.clone(), log_end));
            *topic = topic.take().or_else(|| self.only_topic());
        }
        Step::Send(events)
    }

    pub(super) fn only_topic(&self) -> Option<Topic> {
        if let [topic] = &self.topics[..] { topic.topic() } else { None }
    }

    /// Has gaps reported on these topics, or one for all if they are many.
    pub(super) fn add_gaps(&mut self, topics: impl IntoIterator<Item = Option<Topic>>) {
        self.gaps.extend(topics);
        if self.gaps.len() > MAX_TOPICS || self.gaps.contains(&None) {
            self.gaps = vec![None];
        }
    }

    pub(super) fn tell(&mut self, doubt: Option<(Cause, Millis)>, reached: Reached, now: Millis) -> Progress {
        if let Some(told) = &mut self.told {
            told.cause = doubt.map(|(cause, _)| cause);
            if reached != Reached::Unchanged {
                (told.is_counting, told.at, told.is_outdated) = (reached != Reached::Uncounted, now, false);
            }
        }
        if matches!(reached, Reached::Counts { .. }) {
            self.since = Millis(0); // a position means the same to everybody who gets it
        }
        let doubt = doubt.map(|(cause, since)| (cause, u32::try_from(now.since(since)).unwrap_or(u32::MAX)));
        Progress { doubt, reached }
    }
}
