//! The `Daemon`'s timers.
//!
//! The shell keeps a single timer, which it sets to [`Daemon::poll_timeout`]. Sessions, tokens, subscriptions and the
//! gossip engine have exact deadlines. Checks that need no precision, such as for stalled uploads, run in the tick.

use overlay_protocol::session::TimerAction;
use overlay_protocol::time::{Millis, Time};

use crate::daemon::Daemon;
use crate::daemon::limits::admission;
use crate::daemon::model::events::SessionId;
use crate::daemon::publish::uploads;
use crate::daemon::streams::subscriptions::ReviewTrigger;
use crate::daemon::streams::token_expiry::EXPIRED;

impl Daemon {
    /// Runs every timer that is due.
    pub fn handle_timeout(&mut self, time: Time) {
        let now = time.now;
        while let Some(id) = self.cx.sessions.pop_due(now) {
            self.handle_session_timeout(id, now);
        }
        let is_tick = now >= self.next_tick_at;
        if is_tick {
            self.next_tick_at = now.next_tick();
            self.tick_sessions(now);
        }
        // The value engine sends nothing before its first tick, so it gets that tick right after the start.
        if is_tick || !self.cx.values.has_ticked() {
            self.tick_values(time);
        }
        self.transfers.maintain_transfers(&mut self.cx, self.peering.streams.token());
        while let Some(stream) = self.streams.tokens.pop_expired(time) {
            self.revoke(stream, &EXPIRED);
        }
        self.cx.gossip.handle_timeout(now, &mut self.cx.sessions);
        if is_tick {
            self.members.handle_tick(&mut self.cx, &self.peering, now);
        }
        self.members.directory.handle_timeout(&mut self.cx, now);
        self.handle_gossip_output(now);

        // Subscriptions come last, so that they see the latest state of the gossip engine.
        if is_tick {
            self.streams.subscriptions.review_subscriptions(&mut self.cx, ReviewTrigger::Tick, now);
            self.release_pongs(now);
            self.publishing.ping_waiting_clients(&mut self.cx, now);
        }
        // A held pong waits for its session to catch up, and so does the end of its subscriptions during the drain.
        for id in self.streams.subscriptions.resume_subscriptions(&mut self.cx, now) {
            self.release_pong(id, now);
            self.streams.finish_subscriptions(&mut self.cx, id);
        }
    }

    /// Runs the periodic checks of requests, clients and peers.
    fn tick_sessions(&mut self, now: Millis) {
        self.cx.sessions.handle_tick(self.streams.objects.stats.sent_bytes);
        uploads::reject_stalled_uploads(&mut self.cx, now);
        self.peering.streams.back_off_under_pressure(&mut self.cx, now);
        admission::close_idle_under_pressure(&mut self.cx, now);
        self.peering.close_removed_peers(&mut self.cx, now);
        self.peering.replacements.handle_tick(&mut self.cx, now);
        self.peering.streams.retry_renewals(&mut self.cx, now);
        self.transfers.check_soon();
    }

    /// Ticks the value engine, and brings the object engine up to date on values and peers.
    fn tick_values(&mut self, time: Time) {
        self.cx.values.tick(time);
        self.pass_on_large_values();
        // This happens once, when the daemon first has the mesh's values, and so knows which objects they use.
        if let Some(loaded) = self.cx.values.poll_loaded() {
            self.streams.objects.push(loaded);
        }
        self.streams.objects.set_peers(self.peering.object_peers(&self.cx));
    }

    /// Handles a session's deadline: a timeout, a ping that is due, or the end of a backoff or of a rate limit's delay.
    fn handle_session_timeout(&mut self, id: SessionId, now: Millis) {
        let Some(state) = self.cx.sessions.get_mut(id) else { return };
        match state.protocol.handle_timeout(now) {
            Err(reason) => return self.peering.health.close_silent(&mut self.cx, id, reason),
            Ok(TimerAction::Ping(frame)) => self.cx.sessions.push(id, frame),
            Ok(TimerAction::Resume) => {
                // A backoff has ended, during which no gossip stream was opened or given a new token.
                self.peering.streams.open_gossip(&mut self.cx, id);
                self.peering.streams.renew_gossip(&mut self.cx, id);
            }
            // This side has used all stream ids, so it can open no further stream in this session.
            Ok(TimerAction::OutOfStreamIds) => return self.cx.sessions.close_when_sent(id),
            Ok(TimerAction::Nothing) => {}
        }
        self.cx.sessions.resume_sending(id);
        self.cx.sessions.schedule(id);
    }

    /// When [`Self::handle_timeout`] has something to do next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Millis> {
        let has_work_now = self.transfers.is_due() || !self.cx.values.has_ticked();
        let deadlines = [
            self.cx.sessions.poll_timeout(),
            self.streams.tokens.poll_timeout(),
            self.cx.gossip.poll_timeout(),
            self.members.directory.poll_timeout(),
            self.streams.subscriptions.poll_timeout(),
            has_work_now.then_some(Millis::AT_ONCE),
            Some(self.next_tick_at),
        ];
        deadlines.into_iter().flatten().min()
    }
}
