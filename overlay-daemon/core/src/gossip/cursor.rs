//! A subscription, as a daemon sees it: a place in the log. It gets each entry as soon as that is logged, or falls behind
//! and reads it from the log once its queue has room.

use std::sync::Arc;

use bytes::Bytes;

use super::ledger::{Ledger, MAX_LAG_MS};
use super::log::{Content, Entry, Standing};
use super::message::Message;
use super::summary::is_wanted;
use super::{Delivery, Engine};
use crate::control::{Follow, MAX_TOPICS, START_DELAY_MS};
use crate::counts::{Cause, Counts};
use crate::identity::{TenantId, Topic, TopicFilter};
use crate::message::MessageId;
use crate::record::{Progress, Reached, Record};
use crate::time::Millis;

/// While messages flow, a follower is told its position so often. An idle one is told when it pings.
const PROGRESS_MS: u64 = 3_000;

/// What a subscription is sent next: a gap or its progress, a message, or a gap and then a message.
#[derive(Debug)]
pub struct Events {
    notice: Option<Record>,
    /// With whether it is sent with its number.
    message: Option<(Arc<Message>, bool)>,
}

impl Events {
    fn gap(missed: u32, topic: Option<Topic>) -> Self {
        Self { notice: Some(Record::Gap { missed, topic }), message: None }
    }

    /// The number of its frames.
    fn len(&self) -> usize {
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
    /// There is more, but no room or no time for it now.
    Full,
    /// The daemon can't say yet where the subscription begins.
    Waiting,
    /// It has everything, and gets new entries by [`Cursor::offer`].
    Done,
}

#[derive(Debug)]
enum Stage {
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
struct Told {
    cause: Option<Cause>,
    is_counting: bool,
    /// When, and whether events have followed.
    at: Millis,
    is_outdated: bool,
    /// It is to be told its position once it has read the log.
    is_due: bool,
    /// What it is to be told before it reads the log.
    first: Option<Reached>,
}

/// The state of a subscription.
#[derive(Debug)]
pub struct Cursor {
    tenant: TenantId,
    topics: Vec<TopicFilter>,
    stage: Stage,
    began_at: Millis,
    /// The position in the log of the first entry that it may lack, and of the first one that was not offered to it.
    next: u64,
    offered: u64,
    /// It skips what was published earlier.
    since: Millis,
    /// It skips what these counts cover.
    floor: Counts,
    counts_bytes: u64,
    /// The topics of the gaps that it gets next.
    gaps: Vec<Option<Topic>>,
    /// The losses before this position in the log were reported when it began.
    reported: u64,
    /// The topic of its last gap, which also stands for later ones before this position.
    last_gap: Option<(Option<Topic>, u64)>,
    /// It is not offered new entries any more, so its position must not follow the log.
    is_ending: bool,
    /// None for a subscription without counted positions.
    told: Option<Told>,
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
        matches!(self.stage, Stage::Behind { .. }).then_some(self.next)
    }

    /// Whether [`Engine::read`] has anything to do for it.
    #[must_use]
    pub fn needs_reading(&self) -> bool {
        !matches!(self.stage, Stage::Live) || !self.gaps.is_empty() || self.told.as_ref().is_some_and(|it| it.is_due)
    }

    /// Has a follower told its position, as soon as it has read the log.
    pub fn request_progress(&mut self) {
        self.told.iter_mut().for_each(|told| told.is_due |= !self.is_ending);
    }

    /// From now on it is offered nothing: it reads the log from `log_end` to its end once more.
    pub fn handle_drain(&mut self, log_end: u64) {
        match self.stage {
            Stage::Waiting { .. } => (self.stage, self.told) = (Stage::Live, None),
            Stage::Live if self.told.is_some() => {
                (self.stage, self.next) = (Stage::Behind { missed: 0, is_slow: true }, log_end);
            }
            Stage::Live | Stage::Behind { .. } => {}
        }
        self.request_progress();
        self.is_ending = true;
    }

    /// Offers it a new entry with one of its topics. Its queue has `room` for so many frames.
    pub fn offer(&mut self, Delivery { position, entry }: &Delivery, log_end: u64, room: usize) -> Step {
        if matches!(self.stage, Stage::Waiting { .. }) || *position < self.offered {
            return Step::Done;
        }
        self.offered = position + 1;
        let Some(events) = self.events(*position, entry) else { return Step::Done };
        let count = u32::from(events.message.is_some());
        match &mut self.stage {
            Stage::Behind { missed, .. } => *missed = missed.saturating_add(count),
            _ if events.len() > room => {
                (self.stage, self.next) = (Stage::Behind { missed: count, is_slow: true }, *position);
                return Step::Full;
            }
            _ => return self.send(events, log_end),
        }
        Step::Done
    }

    /// What it gets for an entry with one of its topics.
    fn events(&self, position: u64, entry: &Entry) -> Option<Events> {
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

    fn send(&mut self, mut events: Events, log_end: u64) -> Step {
        self.told.iter_mut().for_each(|told| told.is_outdated = true);
        if let (Some(Record::Gap { topic, .. }), None) = (&mut events.notice, &events.message) {
            self.last_gap = Some((topic.clone(), log_end));
            *topic = topic.take().or_else(|| self.only_topic());
        }
        Step::Send(events)
    }

    fn only_topic(&self) -> Option<Topic> {
        if let [topic] = &self.topics[..] { topic.topic() } else { None }
    }

    /// Has gaps reported on these topics, or one for all if they are many.
    fn add_gaps(&mut self, topics: impl IntoIterator<Item = Option<Topic>>) {
        self.gaps.extend(topics);
        if self.gaps.len() > MAX_TOPICS || self.gaps.contains(&None) {
            self.gaps = vec![None];
        }
    }

    fn tell(&mut self, doubt: Option<(Cause, Millis)>, reached: Reached, now: Millis) -> Progress {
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

impl Engine {
    /// Begins a subscription. A follower gets counted positions, beginning with the progress that is returned here.
    /// None for a tenant that isn't carried.
    #[must_use]
    pub fn subscribe(
        &self,
        tenant: TenantId,
        request: Follow,
        follows: bool,
        now: Millis,
    ) -> Option<(Cursor, Progress)> {
        let Follow { topics, counts, since_ms, after } = request;
        let ledger = self.ledger(tenant)?;
        let is_new = counts.is_none() && since_ms.is_none() && after.is_none() && !ledger.is_starting();
        let counts_bytes = counts.as_ref().map_or(0, |counts| 256 + 32 * counts.len() as u64);
        let mut cursor = Cursor {
            tenant,
            topics,
            stage: if is_new { Stage::Live } else { Stage::Waiting { counts, after, reports: since_ms.is_some() } },
            began_at: now,
            next: self.log.end(),
            offered: self.log.end(),
            since: now.before(since_ms.unwrap_or(0)),
            floor: Counts::default(),
            counts_bytes,
            gaps: Vec::new(),
            reported: 0,
            last_gap: None,
            is_ending: false,
            told: follows.then(|| Told { is_due: !is_new, ..Told::default() }),
        };
        let reached = if is_new && follows { ledger.reached(&cursor.floor) } else { Reached::Unchanged };
        let progress = cursor.tell(self.doubt_of(&cursor, ledger, now), reached, now);
        // What has overtaken the first position is delivered now, rather than as a surprise after resuming there.
        if is_new && follows && ledger.is_counting() && !ledger.is_exact() {
            cursor.floor = ledger.frontier();
            cursor.next = ledger.resume(&mut cursor.floor, &[]).0.unwrap_or(cursor.next);
            (cursor.stage, cursor.reported) = (Stage::Behind { missed: 0, is_slow: false }, self.log.end());
        }
        Some((cursor, progress))
    }

    /// Finds where a subscription begins. False if the daemon can't say yet.
    fn begin(&self, cursor: &mut Cursor, ledger: &Ledger) -> bool {
        let Stage::Waiting { counts, after, reports } = &mut cursor.stage else { return true };
        // An isolated daemon may lack a retirement that the counts have passed.
        let is_isolated = ledger.doubt().is_some_and(|doubt| doubt.cause == Cause::Isolated);
        if ledger.is_starting() || is_isolated && counts.is_some() {
            return false;
        }
        let (after, reports) =
            (after.filter(|id| !self.log.is_late(id)).and_then(|id| self.log.position(&id)), *reports);
        let counts = counts.take().filter(|_| ledger.is_counting());
        (cursor.stage, cursor.offered) = (Stage::Behind { missed: 0, is_slow: false }, self.log.end());
        let first = if counts.is_some() { Reached::Unchanged } else { Reached::Uncounted };
        cursor.told.iter_mut().for_each(|told| told.first = Some(first.clone()));
        match (counts, after) {
            (counts, Some(position)) => {
                (cursor.floor, cursor.next, cursor.since) = (counts.unwrap_or_default(), position + 1, Millis(0));
                ledger.expand(&mut cursor.floor);
            }
            (Some(counts), None) => {
                (cursor.floor, cursor.since, cursor.reported) = (counts, Millis(0), self.log.end());
                let (next, gaps) = ledger.resume(&mut cursor.floor, &cursor.topics);
                cursor.next = next.unwrap_or(self.log.end()).max(self.log.start());
                cursor.add_gaps(gaps);
            }
            (None, None) => {
                cursor.next = self.log.position_at(cursor.since);
                if reports {
                    cursor.add_gaps(ledger.gone_since(cursor.since.after(START_DELAY_MS), &cursor.topics));
                }
            }
        }
        true
    }

    /// Why a subscription is not current, and since when.
    fn doubt_of(&self, cursor: &Cursor, ledger: &Ledger, now: Millis) -> Option<(Cause, Millis)> {
        let was_current = cursor.told.as_ref().is_some_and(|told| told.cause.is_none());
        let is_behind = match cursor.stage {
            Stage::Waiting { .. } => true,
            Stage::Behind { .. } => !was_current || self.lag_ms(cursor.next, now) > MAX_LAG_MS,
            // The table that made its position known may also show that messages are lost.
            Stage::Live => !was_current && ledger.needs_review(),
        };
        let unknown = || ledger.has_unknown(&cursor.floor).then_some((Cause::UnknownPosition, cursor.began_at));
        let behind = || is_behind.then_some((Cause::Behind, now));
        ledger.doubt().map(|doubt| (doubt.cause, doubt.since)).or_else(unknown).or_else(behind)
    }

    /// Notes what a follower must be told. Call it once a second, and when [`Self::poll_news`] says so.
    pub fn review_cursor(&self, cursor: &mut Cursor, has_news: bool, now: Millis) {
        let Some(ledger) = self.ledger(cursor.tenant).filter(|_| cursor.told.is_some() && !cursor.is_ending) else {
            return;
        };
        if has_news && !cursor.floor.is_empty() {
            ledger.expand(&mut cursor.floor);
        }
        let cause = self.doubt_of(cursor, ledger, now).map(|(cause, _)| cause);
        cursor.told.iter_mut().for_each(|told| {
            let is_old = told.is_outdated && now.since(told.at) >= PROGRESS_MS;
            let has_changed = told.cause != cause || told.is_counting != ledger.is_counting();
            told.is_due |= is_old || has_changed || cause == Some(Cause::UnknownPosition);
        });
    }

    /// The next events of a subscription whose queue has `room` for so many frames. It looks at no more entries than
    /// `lookups`, and subtracts them.
    pub fn read(&self, cursor: &mut Cursor, room: usize, lookups: &mut u32, now: Millis) -> Step {
        let Some(ledger) = self.ledger(cursor.tenant) else { return Step::Done };
        let has_begun = self.begin(cursor, ledger);
        if room == 0 {
            return if cursor.needs_reading() { Step::Full } else { Step::Done };
        }
        if !cursor.floor.is_empty() && ledger.drop_unknown(&mut cursor.floor, cursor.began_at, now) {
            cursor.add_gaps([None]);
        }
        if let Some(topic) = cursor.gaps.pop() {
            return cursor.send(Events::gap(0, topic), self.log.end());
        }
        if matches!(cursor.stage, Stage::Behind { .. }) && cursor.next >= self.log.end() {
            cursor.stage = Stage::Live;
            cursor.offered = self.log.end();
            cursor.told.iter_mut().for_each(|told| told.is_due |= told.cause.is_some());
        }
        if let Some(progress) = self.progress(cursor, ledger, now) {
            return Step::Send(Events { notice: Some(Record::Progress(progress)), message: None });
        }
        match cursor.stage {
            Stage::Behind { .. } if cursor.next < self.log.start() => self.skip_evicted(cursor, room, lookups, now),
            Stage::Behind { .. } => self.replay(cursor, room, lookups, now),
            _ if has_begun => Step::Done,
            _ => Step::Waiting,
        }
    }

    /// What a follower is to be told now.
    fn progress(&self, cursor: &mut Cursor, ledger: &Ledger, now: Millis) -> Option<Progress> {
        let (doubt, is_live) = (self.doubt_of(cursor, ledger, now), matches!(cursor.stage, Stage::Live));
        let told = cursor.told.as_mut()?;
        let first = told.first.take().filter(|first| *first != Reached::Unchanged);
        let reached = if is_live && std::mem::take(&mut told.is_due) {
            let reached = ledger.reached(&cursor.floor);
            cursor.floor.retain(|serial| ledger.is_beyond(serial));
            reached
        } else if first.is_some() || told.is_counting && !ledger.is_counting() {
            Reached::Uncounted
        } else if told.cause != doubt.map(|(cause, _)| cause) {
            Reached::Unchanged
        } else {
            return None;
        };
        Some(cursor.tell(doubt, reached, now))
    }

    /// The log has evicted the next entry of a subscription. One that reads too slowly goes on with the next new entry.
    fn skip_evicted(&self, cursor: &mut Cursor, room: usize, lookups: &mut u32, now: Millis) -> Step {
        let evicted = self.log.evicted_since(cursor.tenant, cursor.next).filter(|it| is_wanted(&cursor.topics, *it));
        let gaps: Vec<Option<Topic>> = evicted.map(Option::<&Topic>::cloned).collect();
        let Stage::Behind { missed, is_slow } = &mut cursor.stage else { return Step::Done };
        if *is_slow && !gaps.is_empty() {
            let missed = std::mem::take(missed);
            cursor.next = self.log.end();
            cursor.request_progress();
            return Step::Overflow(Events::gap(missed, cursor.only_topic()));
        }
        *is_slow |= !gaps.is_empty();
        cursor.next = self.log.start();
        cursor.add_gaps(gaps);
        self.read(cursor, room, lookups, now)
    }

    fn replay(&self, cursor: &mut Cursor, room: usize, lookups: &mut u32, now: Millis) -> Step {
        while let Some(entry) = self.log.at(cursor.next) {
            let is_its = entry.tenant == cursor.tenant && is_wanted(&cursor.topics, entry.topic());
            let events = is_its.then(|| cursor.events(cursor.next, entry)).flatten();
            if *lookups == 0 || events.as_ref().is_some_and(|events| events.len() > room) {
                return Step::Full;
            }
            *lookups -= 1;
            cursor.next += 1;
            if let (Some(events), Stage::Behind { missed, .. }) = (events, &mut cursor.stage) {
                *missed = missed.saturating_sub(u32::from(events.message.is_some()));
                return cursor.send(events, self.log.end());
            }
        }
        self.read(cursor, room, lookups, now)
    }
}
