//! The messages from before this daemon started. It reads them from a neighbour's log, newest first and many at a time,
//! and puts them before its own. New messages come as always meanwhile, and never wait for old ones.

use std::sync::Arc;

use super::backlog::RECENT_MS;
use super::cut_off::Comparison;
use super::links::{LinkId, LinkSet};
use super::log::{Entry, Seen};
use super::logged::{LoggedFrames, LoggedMessage};
use super::{CONTROL, Engine, LinkOutboxes};
use crate::record::{LogPage, Next, Record};
use crate::status::Reason;
use crate::time::Millis;

/// A neighbour that sends no page for so long is given up.
const PATIENCE_MS: u64 = 5_000;
/// How long to wait before asking a neighbour again that was still reading another's log.
const UNFINISHED_MS: u64 = 200;
/// After so long, a neighbour that is still reading counts as one that has nothing earlier.
const MAX_UNFINISHED_MS: u64 = 10_000;
/// A neighbour that has been up for so much longer than this daemon has everything that is to be had. Until there is one,
/// each new neighbour is asked for so long after the start.
const OLDER_MS: u64 = 10_000;
/// How long subscriptions wait for what they lack, after the first link is up.
const MAX_WAIT_MS: u64 = 30_000;
/// How long a daemon that has just started isn't ready for lack of a neighbour. Not for ever: somebody may start the
/// neighbour only once this one is ready.
const MAX_ALONE_MS: u64 = 5_000;
/// An announcement that waits on its way makes its messages seem newer, up to so much. To ask for those that are evicted
/// by now would make every neighbour seem to have stopped answering.
const EDGE_MS: u64 = 5_000;

/// What part of the log a daemon that was cut off may miss before it begins anew.
const MAX_MISSED_SHARE: u64 = 4;

/// What this daemon does about the messages from before its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It looks for a neighbour to ask.
    Looking,
    /// It reads this neighbour's log, which last sent a page then.
    Reading(LinkId, Millis),
    /// It has them, or nobody does.
    Done,
}

/// Which neighbours' logs were read, and which one is.
#[derive(Debug)]
pub(super) struct History {
    stage: Stage,
    started_at: Millis,
    /// Until when subscriptions wait; none before the first link is up.
    waits_until: Option<Millis>,
    /// When the first page came. Subscriptions that began before then wait for what they lack.
    begun_at: Option<Millis>,
    /// No other neighbour has sent a page yet, so all that this one sends was logged before any subscription began.
    is_first_read: bool,
    /// Links whose log was read, or can't be.
    read: LinkSet,
    /// Links that were asked to announce their newest messages.
    asked_for_newest: LinkSet,
    /// A neighbour that was itself reading, and the position before which it may have more by now.
    ask_again: Option<(LinkId, u64)>,
    frames: LoggedFrames,
    /// Whether a neighbour had earlier messages.
    has_found: bool,
    /// Whether the search has ended before.
    was_done: bool,
    /// Since when the log has everything that neighbours had, and when that was so. What they announced until then is
    /// of no interest if it is older, and not worth waiting for.
    complete: Option<(Millis, Millis)>,
    /// Set while a daemon that was cut off looks at how much it missed.
    comparison: Option<Comparison>,
    check_at: Option<Millis>,
}

impl History {
    pub(super) fn new(has_peers: bool, now: Millis) -> Self {
        Self {
            stage: if has_peers { Stage::Looking } else { Stage::Done },
            started_at: now,
            waits_until: None,
            begun_at: (!has_peers).then_some(now),
            is_first_read: has_peers,
            read: LinkSet::default(),
            asked_for_newest: LinkSet::default(),
            ask_again: None,
            frames: LoggedFrames::default(),
            has_found: false,
            was_done: false,
            complete: None,
            comparison: None,
            check_at: None,
        }
    }

    /// A neighbour may have become ready to be asked.
    pub(super) fn handle_link(&mut self, now: Millis) {
        self.check_at = Some(now);
        self.waits_until.get_or_insert(now.after(MAX_WAIT_MS));
        if self.stage == Stage::Done && self.complete.is_none() && now.since(self.started_at) < OLDER_MS {
            self.stage = Stage::Looking;
        }
    }

    /// The first link is up after a time without any.
    pub(super) fn handle_reconnection(&mut self, now: Millis) {
        if self.stage == Stage::Done {
            (self.stage, self.comparison) = (Stage::Looking, Some(Comparison::new(now)));
        }
    }

    /// Whether it has the messages from before its start, or nobody does.
    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Whether the logs of all these links were read.
    pub(super) fn has_read(&self, links: LinkSet) -> bool {
        links.difference(self.read).is_empty()
    }

    /// Ends the search.
    pub(super) fn finish(&mut self) {
        self.stop_reading(Stage::Done);
        (self.was_done, self.comparison, self.ask_again) = (true, None, None);
    }

    fn stop_reading(&mut self, next: Stage) {
        self.is_first_read &= self.begun_at.is_none();
        (self.stage, self.frames) = (next, LoggedFrames::default());
    }

    /// Turns to the next neighbour, as soon as [`Engine::look_for_history`] is called.
    fn look_further(&mut self) {
        self.stop_reading(Stage::Looking);
        self.check_at = Some(Millis(0));
    }

    /// Whether a neighbour logged a message before any subscription began here.
    fn is_from_before(&self, logged_at: Millis) -> bool {
        self.is_first_read || self.begun_at.is_none_or(|begun_at| logged_at <= begun_at)
    }

    /// Whether neighbours that ask are told to come back, since there may be more to read.
    pub(super) fn is_unfinished(&self) -> bool {
        self.stage != Stage::Done && !self.is_comparing()
    }

    /// Whether a message was published before everything that the log got from neighbours, or seems only a little newer.
    pub(super) fn is_too_old(&self, published_at: Millis) -> bool {
        let edge = |since: Millis| since.after(EDGE_MS).min(self.started_at.before(EDGE_MS)).max(since);
        self.complete.is_some_and(|(since, _)| published_at < edge(since))
    }

    /// A link is closed, and its index will name another.
    pub(super) fn remove_link(&mut self, link: LinkId) {
        self.read.remove(link);
        self.asked_for_newest.remove(link);
        self.ask_again = self.ask_again.filter(|(from, _)| *from != link);
        match self.stage {
            Stage::Reading(from, _) if from == link => self.look_further(),
            Stage::Looking => self.check_at = Some(Millis(0)),
            Stage::Reading(..) | Stage::Done => {}
        }
    }

    /// How long the first page took. The log says of messages from before it that they were logged up to so much earlier.
    pub(super) fn delay_ms(&self) -> u64 {
        self.begun_at.map_or(0, |begun_at| begun_at.since(self.started_at))
    }

    /// Whether messages from before the start are being read.
    fn is_reading(&self) -> bool {
        matches!(self.stage, Stage::Reading(..))
    }

    /// Whether it isn't known yet how much this daemon missed while it was cut off, so that nothing is asked for.
    pub(super) fn is_comparing(&self) -> bool {
        self.comparison.is_some()
    }

    /// Until when links announced messages that this daemon read, so that none is worth waiting for.
    pub(super) fn read_until(&self) -> Option<Millis> {
        let is_reading = self.is_reading() && !self.is_comparing();
        if is_reading { Some(Millis::NEVER) } else { self.complete.map(|(_, at)| at) }
    }

    /// Bytes of the messages that are not in the log yet.
    pub(super) fn bytes(&self) -> u64 {
        self.frames.bytes() + self.comparison.as_ref().map_or(0, Comparison::bytes)
    }

    pub(super) fn poll_timeout(&self) -> Option<Millis> {
        let patience = match self.stage {
            Stage::Reading(_, at) => Some(at.after(PATIENCE_MS)),
            Stage::Looking | Stage::Done => None,
        };
        let comparison = self.comparison.as_ref().map(|comparison| comparison.until);
        [self.check_at, patience, comparison].into_iter().flatten().min()
    }
}

impl Engine {
    /// Whether a subscription that begins at `since` must wait, since messages from then on may still be read.
    #[must_use]
    pub fn awaits_history(&self, since: Millis, now: Millis) -> bool {
        let history = &self.history;
        let has_time = history.waits_until.is_none_or(|until| now < until);
        let lacks_some = history.begun_at.is_none() || self.log.complete_since() >= since;
        history.stage != Stage::Done && !history.is_comparing() && has_time && lacks_some
    }

    /// Whether this daemon has just started, and can't serve new messages or subscriptions that resume yet.
    #[must_use]
    pub fn is_starting(&self, now: Millis) -> bool {
        let has_time = !self.links.all().is_empty() || now.since(self.history.started_at) < MAX_ALONE_MS;
        has_time && !self.history.was_done && self.awaits_history(now.before(RECENT_MS), now)
    }

    /// Messages that were published before this time are still to come from a neighbour's log. To ask for one would put it
    /// at the end of this log, and every later one of its publisher would have to be asked for too.
    pub(super) fn unread_before(&self) -> Option<Millis> {
        let history = &self.history;
        let has_unread = || history.ask_again.is_some() || !history.has_read(self.links.with_log_pages());
        // Pages come newest first. What they have passed over is something that their sender lacks.
        let reached = self.log.complete_since().max(history.started_at.before(RECENT_MS));
        (history.is_unfinished() && (history.is_reading() || has_unread())).then(|| reached.min(history.started_at))
    }

    /// Asks every neighbour for the ids of its newest messages, since the one whose log is read may lag.
    fn ask_for_newest(&mut self, out: &mut impl LinkOutboxes) {
        for link in self.links.with_log_pages().difference(self.history.asked_for_newest).iter() {
            if self.send_question(link, &Record::AnnounceNewest, out) {
                self.history.asked_for_newest.insert(link);
            }
        }
    }

    /// Sends a record that is about all tenants.
    fn send_question(&mut self, link: LinkId, record: &Record, out: &mut impl LinkOutboxes) -> bool {
        let tenant = self.tenants.iter().copied().find(|tenant| out.has_stream(link, *tenant));
        tenant.is_some_and(|tenant| self.send(link, tenant, CONTROL, record.encode(), out))
    }

    /// Asks the next neighbour for its log, or gives up one that doesn't answer.
    pub(super) fn look_for_history(&mut self, now: Millis, out: &mut impl LinkOutboxes) {
        if self.history.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        self.history.check_at = None;
        if self.history.is_unfinished() || self.history.complete.is_some_and(|(_, at)| now.since(at) < PATIENCE_MS) {
            self.ask_for_newest(out);
        }
        match self.history.stage {
            Stage::Done => return,
            _ if self.history.comparison.as_ref().is_some_and(|comparison| now >= comparison.until) => {
                return self.history.finish();
            }
            Stage::Reading(_, at) if now.since(at) < PATIENCE_MS => return,
            Stage::Reading(link, _) => self.history.read.insert(link),
            Stage::Looking => {}
        }
        self.history.stop_reading(Stage::Looking);
        let (links, readable) = (self.links.all(), self.links.with_log_pages());
        let unread = readable.difference(self.history.read);
        let next = unread.iter().map(|link| (link, u64::MAX));
        let is_asked =
            self.history.ask_again.take().into_iter().chain(next).any(|(link, at)| self.read_log(link, at, now, out));
        if is_asked || links.is_empty() || !unread.is_empty() {
            return; // an unread link has no stream yet
        }
        if self.history.is_comparing() {
            self.history.finish();
        } else if readable == links {
            self.finish_history(false, now);
        } // else the others announce what they have
    }

    fn read_log(&mut self, link: LinkId, before: u64, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let is_sent = self.send_question(link, &Record::ReadLog { before }, out);
        if is_sent {
            self.history.stage = Stage::Reading(link, now);
        }
        is_sent
    }

    /// A neighbour sent a page of its log.
    pub(super) fn handle_log_page(
        &mut self,
        link: LinkId,
        page: LogPage,
        now: Millis,
        out: &mut impl LinkOutboxes,
    ) -> Result<(), Reason> {
        if !matches!(self.history.stage, Stage::Reading(from, _) if from == link) {
            return Ok(()); // it was given up, and answers late
        }
        if self.history.begun_at.is_none() {
            self.history.begun_at = Some(now);
            self.log.handle_unknown_history(now);
        }
        self.history.stage = Stage::Reading(link, now);
        for frame in page.frames {
            match self.history.frames.push(frame) {
                Ok(None) => {}
                Ok(Some(message)) => {
                    if !self.add_history(link, message, now, out) {
                        match self.history.comparison.take() {
                            Some(comparison) => self.finish_comparison(comparison, true, link, now, out),
                            None => self.finish_history(true, now),
                        }
                        return Ok(());
                    }
                }
                Err(reason) => {
                    self.history.read.insert(link);
                    self.history.look_further();
                    return Err(reason);
                }
            }
        }
        let max_missed = self.config.store_bytes / MAX_MISSED_SHARE;
        let goes_on = |comparison: &Comparison| match page.next {
            Next::Page => true,
            Next::Before(_) => comparison.is_open(max_missed),
            Next::End | Next::Unfinished(_) => false,
        };
        if let Some(comparison) = self.history.comparison.take_if(|comparison| !goes_on(comparison)) {
            let has_more = matches!(page.next, Next::Before(_));
            self.finish_comparison(comparison, has_more, link, now, out);
            return Ok(());
        }
        match page.next {
            Next::Page => {}
            Next::Before(position) => {
                if !self.read_log(link, position, now, out) {
                    self.history.look_further();
                }
            }
            Next::Unfinished(position) if now.since(self.history.started_at) < MAX_UNFINISHED_MS => {
                self.history.stop_reading(Stage::Looking);
                self.history.ask_again = Some((link, position));
                self.history.check_at = Some(now.after(UNFINISHED_MS));
            }
            Next::End | Next::Unfinished(_) => {
                let since = now.before(page.history_ms.into());
                self.log.extend_back_to(since);
                self.history.read.insert(link);
                if since.after(OLDER_MS) < self.history.started_at {
                    self.finish_history(true, now);
                } else {
                    self.history.look_further();
                }
            }
        }
        Ok(())
    }

    /// Puts a message of a neighbour's log where it belongs. False if there is no room for earlier ones.
    fn add_history(&mut self, link: LinkId, read: LoggedMessage, now: Millis, out: &mut impl LinkOutboxes) -> bool {
        let (message, logged_at, missed) = read.into_message(now);
        let (id, tenant) = (message.id, message.tenant);
        if !self.tenants.contains(&tenant) {
            return true;
        }
        let is_logged = matches!(self.log.seen(&id), Some(Seen::Logged { .. }));
        if let Some(comparison) = &mut self.history.comparison {
            comparison.add(message, is_logged);
            return comparison.bytes() <= self.config.store_bytes;
        }
        if is_logged {
            self.log.extend_back_to(logged_at);
            return true;
        }
        let holders = LinkSet::from_iter([link]);
        if !self.history.is_from_before(logged_at) || !self.order.is_history(&message) {
            // Subscriptions here are waiting for it, or have later messages of its publisher.
            if self.log.seen(&id).is_none() {
                let _is_accepted = self.accept(message, holders, Some(link), now, out);
            }
            return true;
        }
        self.order.take(&id);
        let mut entry = Entry::new(message, holders, true, now);
        entry.missed = missed;
        let message = Arc::clone(&entry.message);
        if !self.log.prepend(entry, logged_at, now) {
            return false;
        }
        self.log.extend_back_to(logged_at);
        self.history.has_found = true;
        self.bridge.pass_over(&message.envelope, now);
        self.missing.give_up((tenant, id));
        for (held, from) in self.order.held_after_first(&message) {
            if self.log.seen(&held.envelope.previous).is_none() {
                self.ask_for_previous(&held, from, now);
            }
        }
        if let Some((position, missed)) = self.order.handle_prepended(&message, logged_at) {
            self.log.set_missed(position, missed);
        }
        for next in self.order.take_successors(&id) {
            self.deliver(next, now);
        }
        true
    }

    /// Ends the search. `is_complete` says that everything that neighbours had is here, or as much as there is room for.
    fn finish_history(&mut self, is_complete: bool, now: Millis) {
        self.history.finish();
        if is_complete {
            self.history.complete = Some((self.log.complete_since(), now));
        }
        if self.history.has_found {
            // Neighbours hear of it too: this daemon may be their only connection.
            self.links.all().iter().for_each(|link| self.links.set_cursor(link, self.log.start()));
            self.announcements.handle_changed_links(now);
        }
    }
}
