//! The task of a feed: it gives a mirror its sessions and its timers.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Fuse, pending};
use overlay_core::admission::TokenBucket;
use overlay_core::control::json;
use overlay_core::flood::FRAMES_PER_SECOND;
use overlay_core::frame::{AppProto, Flags};
use overlay_core::identity::Incarnation;
use overlay_core::record::COMMITS_SINCE;
use overlay_core::subscriber::SILENCE_MS;
use overlay_core::values::{MOVE_MS, Mirror, Mode, StaleSession, Step, Update};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout_at};

use super::cache::{Accepted, Cache, Health, Link, ended};
use super::credential::Credential;
use super::request::{MALFORMED, check};
use super::types::ValueError;
use crate::endpoint::{AnySession, Connector};
use crate::error::Rejection;
use crate::session::StreamId;
use crate::timeouts;
use crate::token::Token;

/// After an update of this size, readers take their turn.
const TURN_BYTES: usize = 16 << 10;
/// How many changes of its keys a copy sends in a second. A daemon allows twice as many.
const CHANGES_PER_SECOND: u32 = FRAMES_PER_SECOND / 2;

pub(super) struct Receiver {
    pub(super) connector: Arc<Connector>,
    pub(super) cache: Arc<Cache>,
    pub(super) token: Token,
    pub(super) link: Link,
    /// Whether the feed is the copy of its token. Otherwise its keys stay the same.
    pub(super) is_copy: bool,
    pub(super) max_bytes: u64,
}

/// Why a session is left although it works.
enum Next {
    /// Another daemon is to be preferred.
    Move(Box<AnySession>),
    /// The daemon has to be told another token, or other keys than those of a fixed session.
    Restart,
}

/// The stream of one session.
struct Stream {
    session: AnySession,
    id: StreamId,
    credential: Credential,
    is_accepted: bool,
    changes: TokenBucket,
}

fn stale(error: StaleSession) -> ValueError {
    ValueError::Unavailable(error.to_string())
}

impl Receiver {
    pub(super) async fn run(self) {
        let disconnected = Notify::new();
        tokio::select! {
            // What has arrived counts, also if this process was busy.
            biased;
            error = self.follow(&disconnected) => self.cache.end(self.link.id, error),
            () = self.keep_time(&disconnected) => {}
        }
    }

    /// Notices silence and unused keys. Returns once the feed has ended because it has no keys.
    async fn keep_time(&self, disconnected: &Notify) {
        loop {
            let due = self.cache.with_mirror(self.link.id, |mirror, time| {
                mirror.handle_timeout(time);
                mirror.poll_timeout().unwrap_or(time.now.after(SILENCE_MS))
            });
            let Some(due) = due else { return };
            // The end of a session can make that time earlier.
            let _ = timeout_at(self.cache.instant_at(due), disconnected.notified()).await;
            if self.cache.evict_idle(self.link.id) {
                return;
            }
        }
    }

    /// Goes from session to session, until one is refused for good.
    async fn follow(&self, disconnected: &Notify) -> ValueError {
        let usual_mode = if self.is_copy { Mode::Changing } else { Mode::Fixed };
        let mut mode = usual_mode;
        let mut backoff = timeouts::reconnect_backoff();
        let mut next = None;
        loop {
            let outcome = self.receive(next.take(), mode).await;
            if !matches!(outcome, Ok(Next::Restart)) {
                self.cache.with_mirror(self.link.id, Mirror::handle_disconnected);
                disconnected.notify_one();
            }
            let error = match outcome {
                Ok(Next::Restart) => continue,
                Ok(Next::Move(session)) => {
                    next = Some(*session);
                    continue;
                }
                // The daemon has no room for the names of so many keys.
                Err(ValueError::Rejected(Rejection { code: 413, .. })) if mode == Mode::Changing => {
                    mode = Mode::Fixed;
                    continue;
                }
                Err(error) => error,
            };
            mode = usual_mode;
            let was_accepted = *self.link.health.borrow() == Health::Accepted;
            let wait = match (&error, &self.token) {
                // The file has the next token.
                (ValueError::Rejected(Rejection { code: 401, .. }), Token::File(_)) if was_accepted => Duration::ZERO,
                (error, _) => match error.retry_after() {
                    Some(wait) => wait,
                    None => return error.clone(),
                },
            };
            if matches!(error, ValueError::Rejected(Rejection { code: 401, .. })) {
                self.cache.handle_refused_token(self.link.id);
            }
            if was_accepted {
                backoff = timeouts::reconnect_backoff();
            }
            self.link.health.send_replace(Health::Connecting(Some(error)));
            sleep(wait + backoff.next().unwrap_or(timeouts::RECONNECT_MAX)).await;
        }
    }

    async fn connect(&self) -> Result<AnySession, ValueError> {
        self.connector.connect().await.map_err(|error| {
            if error.is_refusal() {
                self.cache.with_mirror(self.link.id, |mirror, _| mirror.handle_refusal());
            }
            ValueError::Unavailable(error.to_string())
        })
    }

    fn start(&self, mut session: AnySession, mode: Mode) -> Result<Stream, ValueError> {
        let credential = Credential::read(&self.token)?;
        let claims = credential.claims().filter(|_| self.is_copy);
        let mode = if session.records() < COMMITS_SINCE { Mode::Fixed } else { mode };
        let request = self.cache.with_mirror(self.link.id, |mirror, time| {
            if let Some(claims) = &claims {
                mirror.handle_rights(&claims.values.read);
            }
            mirror.handle_start(session.daemon(), mode, time.now)
        });
        let request = json(&request.ok_or_else(ended)?);
        let id = session.start_encoded(AppProto::VALUES, self.link.id.tenant, &credential.token, request)?;
        let changes = TokenBucket::new(CHANGES_PER_SECOND, CHANGES_PER_SECOND, self.cache.time().now);
        Ok(Stream { session, id, credential, is_accepted: false, changes })
    }

    /// Fills the mirror in one session, which is a new one unless it is given.
    async fn receive(&self, session: Option<AnySession>, mode: Mode) -> Result<Next, ValueError> {
        let session = match session {
            Some(session) => session,
            None => self.connect().await?,
        };
        let daemon = session.daemon();
        let mut stream = self.start(session, mode)?;
        // Both look for another daemon. This one does so while the mirror is not current.
        let mut current_daemon = pin!(self.find_another_daemon(daemon));
        // This one does so while a change of the keys has no answer, since a reader waits for that.
        let mut answering_daemon = pin!(Fuse::terminated());
        loop {
            tokio::select! {
                biased;
                () = self.link.nudge.notified() => {
                    if self.is_copy && Credential::read(&self.token)?.hash != stream.credential.hash {
                        return Ok(Next::Restart);
                    }
                }
                frame = stream.session.next_or_ping() => {
                    let frame = frame.and_then(|frame| frame.map(|frame| check(stream.id, frame)).transpose());
                    if let Some(frame) = frame.inspect_err(|_| self.connector.handle_unavailable(daemon))? {
                        answering_daemon.set(Fuse::terminated());
                        self.handle_update(&mut stream, &frame.payload).await?;
                    } else if stream.session.take_answered_ping().is_some() {
                        self.cache.with_mirror(self.link.id, Mirror::handle_pong).ok_or_else(ended)?.map_err(stale)?;
                    }
                }
                other = &mut current_daemon => return Ok(Next::Move(Box::new(other))),
                other = &mut answering_daemon => return Ok(Next::Move(Box::new(other))),
            }
            match self.cache.with_mirror(self.link.id, |mirror, _| mirror.poll_step()).flatten() {
                Some(Step::Restart) => return Ok(Next::Restart),
                Some(Step::Send(change)) => {
                    while !stream.changes.take(self.cache.time().now) {
                        sleep(Duration::from_millis(1)).await;
                    }
                    stream.session.send(stream.id, Flags::REQ, change.encode())?;
                    answering_daemon.set(self.replace_silent_daemon(daemon).fuse());
                }
                None => {}
            }
        }
    }

    async fn handle_update(&self, stream: &mut Stream, payload: &[u8]) -> Result<(), ValueError> {
        let update = Update::decode(payload).ok_or(MALFORMED)?;
        let id = self.link.id;
        self.cache.with_view(id.tenant, |view, time| {
            let handled = view.handle_update(id.mirror, update, time);
            view.make_room(id.mirror, self.max_bytes, time.now);
            handled.map_err(stale)
        })?;
        if !stream.is_accepted {
            stream.is_accepted = true;
            if let Some(claims) = stream.credential.claims().filter(|_| self.is_copy) {
                self.cache.handle_accepted(id, Accepted { hash: stream.credential.hash, claims });
            }
            self.link.health.send_replace(Health::Accepted);
        }
        if payload.len() >= TURN_BYTES {
            yield_now().await;
        }
        Ok(())
    }

    async fn find_another_daemon(&self, daemon: Option<Incarnation>) -> AnySession {
        loop {
            sleep(Duration::from_millis(MOVE_MS)).await;
            if self.cache.with_mirror(self.link.id, |mirror, _| mirror.review_daemon()) == Some(true)
                && let Some(other) = self.connector.connect_to_another(daemon).await
            {
                return other;
            }
        }
    }

    async fn replace_silent_daemon(&self, daemon: Option<Incarnation>) -> AnySession {
        sleep(timeouts::FIRST_READ).await;
        match self.connector.connect_to_another(daemon).await {
            Some(other) => other,
            None => pending().await,
        }
    }
}
