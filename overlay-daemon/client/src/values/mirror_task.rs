//! The task that keeps a mirror current.
//!
//! A mirror outlasts sessions and daemons. This task opens a session, passes its updates to the mirror, and tells the
//! daemon when the mirror's keys change. If the session fails, the task reconnects after a backoff. If the session works
//! but the daemon is cut off or doesn't answer, the task looks for another daemon, and moves once it has found one.
//!
//! A panic in a session counts as its failure. If the task ends in any other way, the mirror ends too: its watches get an
//! error, and the next read or watch starts a new mirror.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, pending};
use overlay_protocol::client::values::{MOVE_MS, Mirror, Mode, Step};
use overlay_protocol::control::json;
use overlay_protocol::flood::FRAMES_PER_SECOND;
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::Incarnation;
use overlay_protocol::time::{TICK_MS, Time};
use overlay_protocol::token_bucket::TokenBucket;
use overlay_protocol::values::{KeyChange, Update};
use overlay_transport::system::backoff::Backoff;
use overlay_transport::system::restart::{Panicked, catch_panic};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout_at};

use super::error::{MALFORMED, ValueError};
use super::mirror_spec::{MirrorKey, MirrorSignals, MirrorStatus};
use super::sessions::RequestSessions;
use super::shared_session::WriteRelay;
use super::token_snapshot::{AcceptedToken, TokenSnapshot};
use super::views::ValueViews;
use crate::connection::endpoint::Connector;
use crate::connection::session::{AnySession, StreamId};
use crate::error::{SessionError, check_status};
use crate::retry::{Retryable, backoff, retry};
use crate::timeouts;
use crate::token::Token;
use crate::withdrawal::WithdrawalCheck;

/// After an update of at least this size, the task yields, so that a long download doesn't starve the readers.
const YIELD_AFTER_BYTES: usize = 16 << 10;
/// How often an update that waits for memory looks whether there is some.
const ROOM_INTERVAL: Duration = Duration::from_millis(1);
/// How many changes of its keys a copy may send in a second. A daemon allows twice as many.
const KEY_CHANGES_PER_SECOND: u32 = FRAMES_PER_SECOND / 2;

pub(super) struct MirrorTask {
    pub(super) id: MirrorKey,
    pub(super) signals: MirrorSignals,
    pub(super) connector: Arc<Connector>,
    pub(super) views: Arc<ValueViews>,
    /// Where the task lends its session to requests.
    pub(super) sessions: Arc<RequestSessions>,
    pub(super) token: Token,
    /// Whether the mirror is the copy of its token. The keys of any other mirror never change.
    pub(super) is_copy: bool,
    /// How much memory all mirrors may take together.
    pub(super) max_bytes: u64,
}

impl Drop for MirrorTask {
    /// This must not take the lock of the views: a runtime that shuts down drops a new task at once, while that is held.
    fn drop(&mut self) {
        if !self.signals.has_ended() {
            self.signals.status.send_replace(MirrorStatus::Ended(ValueError::watch_ended()));
        }
    }
}

/// Why the task leaves a session that has not failed.
enum Leave {
    /// The task has connected to another daemon, and goes on in that session.
    MoveTo(Box<AnySession>),
    /// The token or the keys have changed in a way that only a new stream can tell the daemon.
    Restart,
}

/// A session, and the stream in it on which the daemon sends updates.
struct Stream {
    session: AnySession,
    id: StreamId,
    /// The token with which the stream was opened.
    token: TokenSnapshot,
    /// The daemon has sent an update, and so has accepted the token.
    is_accepted: bool,
    key_change_limit: TokenBucket,
    writes: WriteRelay,
}

impl Stream {
    /// Waits for the next update, and passes on the frames of writes meanwhile. Returns None for a ping or its answer.
    /// Cancel safe.
    async fn next_frame(&mut self) -> Result<Option<Frame>, SessionError> {
        loop {
            let frame = tokio::select! {
                biased;
                Some(command) = self.writes.next_command(), if self.session.has_room() => {
                    self.writes.handle_command(command, &mut self.session)?;
                    continue;
                }
                frame = self.session.next_or_ping() => frame?,
            };
            let Some(frame) = frame else { return Ok(None) };
            // All later streams of the session are those of writes.
            if frame.corr_id > self.id.number() {
                self.writes.handle_answer(frame, &mut self.session)?;
                continue;
            }
            self.id.check(&frame)?;
            check_status(&frame)?;
            return Ok(Some(frame));
        }
    }
}

/// The attempts of a mirror to stay connected. Each lasts until its session fails, so none returns a success.
struct StayConnected<'a> {
    task: &'a MirrorTask,
    /// Wakes the timers whenever the mirror loses its daemon.
    disconnected: &'a Notify,
    backoff: Backoff,
}

impl Retryable for StayConnected<'_> {
    type Output = Infallible;
    type Error = ValueError;

    async fn attempt(&mut self) -> Result<Infallible, ValueError> {
        let mut mode = if self.task.is_copy { Mode::Changing } else { Mode::Fixed };
        let mut next_session = None;
        loop {
            let outcome = catch_panic(self.task.run_session(next_session.take(), mode)).await;
            let outcome = outcome.unwrap_or_else(|panicked| Err(self.task.handle_panic(panicked)));
            let is_restart = matches!(outcome, Ok(Leave::Restart));
            if !is_restart {
                self.task.with_mirror(Mirror::handle_disconnected);
                self.disconnected.notify_one();
            }
            match outcome {
                Ok(Leave::Restart) => {}
                Ok(Leave::MoveTo(session)) => next_session = Some(*session),
                // The daemon has no room for the names of so many keys. A fixed stream asks for prefixes instead.
                Err(error) if error.has_code(413) && mode == Mode::Changing => mode = Mode::Fixed,
                Err(error) => return Err(error),
            }
        }
    }

    fn handle_failure(&mut self, error: ValueError) -> Result<Duration, ValueError> {
        let task = self.task;
        let was_streaming = *task.signals.status.borrow() == MirrorStatus::Streaming;
        let is_token_refused = error.has_code(401);
        // A token that worked until now has expired, and its file should have the next one.
        let expects_new_token = is_token_refused && was_streaming && matches!(task.token, Token::File(_));
        let retry_after = if expects_new_token { Some(Duration::ZERO) } else { error.retry_after() };
        let Some(retry_after) = retry_after else { return Err(error) };

        if is_token_refused {
            task.views.handle_refused_token(task.id);
        }
        if was_streaming {
            self.backoff.reset();
        }
        task.signals.status.send_replace(MirrorStatus::Retrying(error));
        Ok(retry_after + self.backoff.next_delay())
    }
}

impl MirrorTask {
    /// Runs until a daemon refuses the mirror for good, or the mirror has no keys left.
    pub(super) async fn run(self) {
        let disconnected = Notify::new();
        let stay_connected = StayConnected { task: &self, disconnected: &disconnected, backoff: backoff() };
        tokio::select! {
            // Frames go before timers, so that a busy process doesn't take its own delay for the daemon's silence.
            biased;
            result = retry(stay_connected) => {
                let Err(error) = result;
                self.views.end_mirror(self.id, error);
            }
            () = self.run_timers(&disconnected) => {}
        }
    }

    /// The mirror may have only a part of an update. As after a refusal, it answers no read until it is loaded again.
    fn handle_panic(&self, panicked: Panicked) -> ValueError {
        self.with_mirror(|mirror, _| mirror.handle_refusal());
        ValueError::Unavailable(panicked.to_string())
    }

    /// Lets the mirror notice a silent daemon, and evicts unused keys. Returns when the mirror has no keys left.
    async fn run_timers(&self, disconnected: &Notify) {
        loop {
            let deadline = self.with_mirror(|mirror, time| {
                mirror.handle_timeout(time);
                // A doubt may end at any time, and the next deadline then counts from an earlier question.
                mirror.current_until().unwrap_or(time.now.after(TICK_MS))
            });
            let Some(deadline) = deadline else { return };
            // The end of a session can make the mirror's deadline earlier, so it ends the wait too.
            let _ = timeout_at(self.views.instant_at(deadline), disconnected.notified()).await;
            let has_ended = self.views.evict_idle(self.id);
            if has_ended {
                return;
            }
        }
    }

    /// Fills the mirror from one session, until that fails or has to be left. Without a `session`, this connects first.
    async fn run_session(&self, session: Option<AnySession>, mode: Mode) -> Result<Leave, ValueError> {
        let session = match session {
            Some(session) => session,
            None => self.connect().await?,
        };
        let daemon = session.daemon();
        let mut stream = self.open_stream(session, mode)?;
        let mut withdrawal = WithdrawalCheck::new(&stream.token.bytes);
        let mut move_if_not_current = pin!(self.find_daemon_while_not_current(daemon));
        // This is armed while a change of the keys awaits its answer, because a reader waits for that too.
        let mut move_if_unanswered = pin!(Fuse::terminated());
        loop {
            tokio::select! {
                biased;
                () = self.signals.wake_task.notified() => {
                    if self.is_copy && self.has_token_changed(&stream)? {
                        return Ok(Leave::Restart);
                    }
                }
                frame = stream.next_frame() => match frame {
                    Ok(_) if withdrawal.has_lost_permission(&self.token, self.views.time().now) => {
                        return Ok(Leave::Restart);
                    }
                    Ok(Some(frame)) => {
                        move_if_unanswered.set(Fuse::terminated());
                        self.handle_update(&mut stream, &frame.payload).await?;
                    }
                    Ok(None) => self.handle_keepalive(&mut stream)?,
                    Err(error) => {
                        self.connector.handle_unavailable(daemon);
                        return Err(error.into());
                    }
                },
                other = &mut move_if_not_current => return Ok(Leave::MoveTo(Box::new(other))),
                other = &mut move_if_unanswered => return Ok(Leave::MoveTo(Box::new(other))),
            }

            let step = self.with_mirror(|mirror, _| mirror.poll_step());
            match step.flatten() {
                Some(Step::Restart) => return Ok(Leave::Restart),
                Some(Step::Send(change)) => {
                    self.send_key_change(&mut stream, change).await?;
                    move_if_unanswered.set(self.find_daemon_after_timeout(daemon).fuse());
                }
                None => {}
            }
        }
    }

    async fn connect(&self) -> Result<AnySession, ValueError> {
        let error = match self.connector.connect().await {
            Ok(session) => return Ok(session),
            Err(error) => error,
        };
        if error.is_refusal() {
            self.with_mirror(|mirror, _| mirror.handle_refusal());
        }
        Err(ValueError::Unavailable(error.to_string()))
    }

    fn open_stream(&self, mut session: AnySession, mode: Mode) -> Result<Stream, ValueError> {
        let token = TokenSnapshot::take(&self.token)?;
        let claims = if self.is_copy { token.claims() } else { None };
        let request = self.with_mirror(|mirror, time| {
            if let Some(claims) = &claims {
                mirror.handle_rights(&claims.values.read);
            }
            mirror.handle_start(session.daemon(), mode, time.now)
        });
        let request = request.ok_or_else(ValueError::watch_ended)?;
        session.keep_fresh();
        let id = session.start_encoded(AppProto::VALUES, self.id.tenant, &token.bytes, json(&request))?;
        let key_change_limit = TokenBucket::new(KEY_CHANGES_PER_SECOND, KEY_CHANGES_PER_SECOND, self.views.time().now);
        let writes = WriteRelay::new(&session);
        self.sessions.share(writes.shared_session());
        Ok(Stream { session, id, token, is_accepted: false, key_change_limit, writes })
    }

    fn has_token_changed(&self, stream: &Stream) -> Result<bool, ValueError> {
        let current = TokenSnapshot::take(&self.token)?;
        Ok(current.hash != stream.token.hash)
    }

    async fn handle_update(&self, stream: &mut Stream, payload: &[u8]) -> Result<(), ValueError> {
        while self.views.lacks_room() {
            sleep(ROOM_INTERVAL).await;
        }
        let update = Update::decode(payload).ok_or(MALFORMED)?;
        self.views.handle_update(self.id, update, self.max_bytes).map_err(ValueError::stale_session)?;
        if !stream.is_accepted {
            stream.is_accepted = true;
            self.handle_accepted(&stream.token);
        }
        if payload.len() >= YIELD_AFTER_BYTES {
            yield_now().await;
        }
        Ok(())
    }

    fn handle_accepted(&self, token: &TokenSnapshot) {
        if self.is_copy
            && let Some(claims) = token.claims()
        {
            self.views.handle_accepted_token(self.id, AcceptedToken { hash: token.hash, claims });
        }
        self.signals.status.send_replace(MirrorStatus::Streaming);
    }

    /// Tells the mirror if the daemon has answered a ping, which shows that the mirror has every update from before it.
    fn handle_keepalive(&self, stream: &mut Stream) -> Result<(), ValueError> {
        let Some(sent) = stream.session.take_answered_ping() else { return Ok(()) };
        // The question is of no use if the machine has stood still since.
        let asked_at = self.views.millis_at(sent).unwrap_or_default();
        let handled = self.with_mirror(|mirror, time| mirror.handle_pong(asked_at, time));
        let handled = handled.ok_or_else(ValueError::watch_ended)?;
        handled.map_err(ValueError::stale_session)
    }

    async fn send_key_change(&self, stream: &mut Stream, change: KeyChange) -> Result<(), ValueError> {
        while !stream.key_change_limit.take(self.views.time().now) {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(stream.session.send(stream.id, Flags::REQ, change.encode())?)
    }

    /// Tries to connect to another daemon whenever the mirror finds that `daemon` doesn't keep it current.
    async fn find_daemon_while_not_current(&self, daemon: Option<Incarnation>) -> AnySession {
        loop {
            sleep(Duration::from_millis(MOVE_MS)).await;
            let wants_to_move = self.with_mirror(|mirror, _| mirror.review_daemon()).unwrap_or(false);
            if !wants_to_move {
                continue;
            }
            let other = self.connector.connect_to_another(daemon).await;
            if let Some(other) = other {
                return other;
            }
        }
    }

    /// Gives `daemon` time to answer, and then tries once to connect to another. If that fails, this never returns.
    async fn find_daemon_after_timeout(&self, daemon: Option<Incarnation>) -> AnySession {
        sleep(timeouts::FIRST_READ).await;
        match self.connector.connect_to_another(daemon).await {
            Some(other) => other,
            None => pending().await,
        }
    }

    fn with_mirror<T>(&self, work: impl FnOnce(&mut Mirror, Time) -> T) -> Option<T> {
        self.views.with_mirror(self.id, work)
    }
}
