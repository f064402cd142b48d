//! Where a subscription begins, how it reads the log, and when it is told its position and its doubt.

use super::Engine;
use super::cursor::{Cursor, Events, Phase, Step, Told};
use super::exchange::SyncState;
use super::ledger::{Ledger, MAX_LAG_MS};
use super::links::exchanges;
use super::summary::is_wanted;
use crate::control::{Follow, START_DELAY_MS};
use crate::counts::{Cause, Counts};
use crate::identity::{TenantId, Topic};
use crate::record::{Progress, Reached};
use crate::time::Millis;

/// While messages flow, a follower is told its position so often. An idle one is told when it pings.
const PROGRESS_MS: u64 = 3_000;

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
            phase: if is_new { Phase::Live } else { Phase::Waiting { counts, after, reports: since_ms.is_some() } },
            began_at: now,
            next: self.log.end(),
            offered: self.log.end(),
            since: now.before(since_ms.unwrap_or(0)),
            floor: if is_new && follows { ledger.backlog() } else { Counts::default() },
            counts_bytes,
            gaps: Vec::new(),
            reported: 0,
            last_gap: None,
            is_ending: false,
            told: follows.then(Told::default),
        };
        let reached = if is_new && follows { ledger.reached(&cursor.floor) } else { Reached::Unchanged };
        let progress = cursor.tell(self.doubt_of(&cursor, ledger, now), reached, now);
        // What has overtaken the first position is delivered now, rather than as a surprise after resuming there.
        if is_new && follows && ledger.is_counting() && !ledger.is_exact() {
            ledger.frontier().iter().for_each(|serial| cursor.floor.raise(serial));
            cursor.next = ledger.resume(&mut cursor.floor, &[]).0.unwrap_or(cursor.next);
            (cursor.phase, cursor.reported) = (Phase::Behind { missed: 0, is_slow: false }, self.log.end());
        }
        Some((cursor, progress))
    }

    /// Finds where a subscription begins. False if the daemon can't say yet.
    fn begin(&self, cursor: &mut Cursor, ledger: &Ledger) -> bool {
        let Phase::Waiting { counts, after, reports } = &mut cursor.phase else { return true };
        // An isolated daemon may lack a retirement that the counts have passed.
        let is_isolated = ledger.doubt().is_some_and(|doubt| doubt.cause == Cause::Isolated);
        if ledger.is_starting() || is_isolated && counts.is_some() {
            return false;
        }
        let after = after.filter(|id| !self.log.is_late(id)).and_then(|id| self.log.position(&id));
        let reports = *reports;
        let counts = counts.take().filter(|_| ledger.is_counting());
        (cursor.phase, cursor.offered) = (Phase::Behind { missed: 0, is_slow: false }, self.log.end());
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
        let is_behind = match cursor.phase {
            Phase::Waiting { .. } => true,
            Phase::Behind { .. } => !was_current || self.lag_ms(cursor.next, now) > MAX_LAG_MS,
            // The table that made its position known may also show that messages are lost.
            Phase::Live => !was_current && ledger.needs_review(),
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

    /// The next events of a subscription whose queue has `capacity` for so many frames. It looks at no more entries than
    /// `lookups`, and subtracts them.
    pub fn read(&self, cursor: &mut Cursor, capacity: usize, lookups: &mut u32, now: Millis) -> Step {
        let Some(ledger) = self.ledger(cursor.tenant) else { return Step::Done };
        let has_begun = self.begin(cursor, ledger);
        if capacity == 0 {
            return if cursor.needs_reading() { Step::Full } else { Step::Done };
        }
        if !cursor.floor.is_empty() && ledger.drop_unknown(&mut cursor.floor, cursor.began_at, now) {
            cursor.add_gaps([None]);
        }
        if let Some(topic) = cursor.gaps.pop() {
            return cursor.send(Events::gap(0, topic), self.log.end());
        }
        if matches!(cursor.phase, Phase::Behind { .. }) && cursor.next >= self.log.end() {
            cursor.phase = Phase::Live;
            cursor.offered = self.log.end();
            cursor.told.iter_mut().for_each(|told| told.is_due |= told.cause.is_some());
        }
        if let Some(progress) = self.progress(cursor, ledger, now) {
            return Step::Send(Events::progress(progress));
        }
        match cursor.phase {
            Phase::Behind { .. } if cursor.next < self.log.start() => self.skip_evicted(cursor, capacity, lookups, now),
            Phase::Behind { .. } => self.replay(cursor, capacity, lookups, now),
            _ if has_begun => Step::Done,
            _ => Step::Waiting,
        }
    }

    /// Whether a peer within reach has some of the backlog. It may be here already, and wait for its turn.
    fn awaits_backlog(&self, tenant: TenantId, ledger: &Ledger) -> bool {
        let peers = || exchanges(&self.links, tenant).filter(|(.., exchange)| exchange.state != SyncState::Down);
        let is_offered = |origin| {
            peers().filter_map(|(.., it)| it.claims.get(&origin)).any(|claim| claim.count.have > ledger.passed(origin))
        };
        ledger.backlog().iter().any(|serial| is_offered(serial.origin))
    }

    /// What a follower is to be told now.
    fn progress(&self, cursor: &mut Cursor, ledger: &Ledger, now: Millis) -> Option<Progress> {
        let doubt = self.doubt_of(cursor, ledger, now);
        let is_live = matches!(cursor.phase, Phase::Live);
        // Counts would end the filter by time, which must first see the old messages that are coming.
        let is_live = is_live && (cursor.since == Millis(0) || !self.awaits_backlog(cursor.tenant, ledger));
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
    fn skip_evicted(&self, cursor: &mut Cursor, capacity: usize, lookups: &mut u32, now: Millis) -> Step {
        let evicted = self.log.evicted_since(cursor.tenant, cursor.next).filter(|it| is_wanted(&cursor.topics, *it));
        let gaps: Vec<Option<Topic>> = evicted.map(Option::<&Topic>::cloned).collect();
        let Phase::Behind { missed, is_slow } = &mut cursor.phase else { return Step::Done };
        if *is_slow && !gaps.is_empty() {
            let missed = std::mem::take(missed);
            cursor.next = self.log.end();
            cursor.request_progress();
            return Step::Overflow(Events::gap(missed, cursor.only_topic()));
        }
        *is_slow |= !gaps.is_empty();
        cursor.next = self.log.start();
        cursor.add_gaps(gaps);
        self.read(cursor, capacity, lookups, now)
    }

    fn replay(&self, cursor: &mut Cursor, capacity: usize, lookups: &mut u32, now: Millis) -> Step {
        while let Some(entry) = self.log.at(cursor.next) {
            let is_its = entry.tenant == cursor.tenant && is_wanted(&cursor.topics, entry.topic());
            let events = is_its.then(|| cursor.events(cursor.next, entry)).flatten();
            if *lookups == 0 || events.as_ref().is_some_and(|events| events.len() > capacity) {
                return Step::Full;
            }
            *lookups -= 1;
            cursor.next += 1;
            if let (Some(events), Phase::Behind { missed, .. }) = (events, &mut cursor.phase) {
                *missed = missed.saturating_sub(events.messages());
                return cursor.send(events, self.log.end());
            }
        }
        self.read(cursor, capacity, lookups, now)
    }
}
