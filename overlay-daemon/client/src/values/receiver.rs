//! The task of a feed: it gives a mirror its sessions and its timer.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use overlay_core::identity::{Incarnation, TenantId, TopicFilter};
use overlay_core::subscriber::SILENCE_MS;
use overlay_core::time::Time;
use overlay_core::values::{MOVE_MS, Mirror, MirrorId, Request, Update};
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout_at};

use super::Values;
use super::cache::Health;
use super::request::{MALFORMED, check};
use super::types::ValueError;
use crate::elapsed::ElapsedClock;
use crate::endpoint::AnySession;
use crate::error::Rejection;
use crate::timeouts;
use crate::token::Token;

/// After an update of this size, readers take their turn.
const TURN_BYTES: usize = 16 << 10;

pub(super) struct Receiver {
    pub(super) values: Values,
    pub(super) keys: Vec<TopicFilter>,
    pub(super) id: (TenantId, MirrorId),
    pub(super) health: watch::Sender<Health>,
    pub(super) clock: Mutex<ElapsedClock>,
}

impl Receiver {
    pub(super) async fn run(self) {
        let disconnected = Notify::new();
        let error = tokio::select! {
            // What has arrived counts, also if this process was busy.
            biased;
            error = self.follow(&disconnected) => error,
            never = self.notice_silence(&disconnected) => match never {},
        };
        self.health.send_replace(Health::Ended(error));
    }

    fn with_clock<T>(&self, read: impl FnOnce(&mut ElapsedClock) -> T) -> T {
        read(&mut self.clock.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Tells the mirror the time, and wakes its readers if that changes anything.
    fn tell(&self, handle: fn(&mut Mirror, Time) -> bool) {
        let (time, id) = (self.with_clock(ElapsedClock::time), self.id.1);
        self.values.cache.change(self.id.0, |view| {
            ((), Vec::from_iter(view.mirror(id).is_some_and(|it| handle(it, time)).then_some(id)))
        });
    }

    async fn notice_silence(&self, disconnected: &Notify) -> Infallible {
        loop {
            let at = self.values.cache.with_mirror(self.id, |mirror| mirror.poll_timeout()).flatten();
            let at = self.with_clock(|clock| {
                let at = at.unwrap_or(clock.time().now.after(SILENCE_MS));
                clock.instant_at(at)
            });
            // The end of a session can make that time earlier.
            let _ = timeout_at(at, disconnected.notified()).await;
            self.tell(Mirror::handle_timeout);
        }
    }

    /// Goes from session to session, until one is refused for good.
    async fn follow(&self, disconnected: &Notify) -> ValueError {
        let (mut backoff, mut next) = (timeouts::reconnect_backoff(), None);
        loop {
            let ended = async {
                self.receive(if let Some(session) = next.take() { session } else { self.values.connect().await? }).await
            };
            let ended = ended.await;
            let time = self.with_clock(ElapsedClock::time);
            self.values.cache.with_mirror(self.id, |mirror| mirror.handle_disconnected(time));
            disconnected.notify_one();
            let error = match ended {
                Ok(other) => {
                    next = Some(other);
                    continue;
                }
                Err(error) => error,
            };
            let was_accepted = matches!(*self.health.borrow(), Health::Accepted);
            let wait = match (&error, &self.values.token) {
                // The file has the next token.
                (ValueError::Rejected(Rejection { code: 401, .. }), Token::File(_)) if was_accepted => Duration::ZERO,
                (error, _) => match error.retry_after() {
                    Some(wait) => wait,
                    None => return error.clone(),
                },
            };
            if was_accepted {
                backoff = timeouts::reconnect_backoff();
            }
            self.health.send_replace(Health::Connecting(Some(error)));
            sleep(wait + backoff.next().unwrap_or(timeouts::RECONNECT_MAX)).await;
        }
    }

    /// Watches in one session. Returns a session with another daemon, if that is to be preferred.
    async fn receive(&self, mut session: AnySession) -> Result<AnySession, ValueError> {
        let (stream, daemon) =
            (self.values.start(&mut session, &Request::Watch { keys: self.keys.clone() })?, session.daemon());
        self.values.cache.with_mirror(self.id, Mirror::handle_start);
        let mut other = pin!(self.find_another_daemon(daemon));
        loop {
            let frame = tokio::select! {
                biased;
                frame = session.next_or_ping() => frame.and_then(|frame| frame.map(|it| check(stream, it)).transpose()),
                other = &mut other => return Ok(other),
            };
            match frame.inspect_err(|_| self.values.connector.handle_unavailable(daemon))? {
                Some(frame) => {
                    self.handle_update(Update::decode(&frame.payload).ok_or(MALFORMED)?)?;
                    if frame.payload.len() >= TURN_BYTES {
                        yield_now().await;
                    }
                }
                None if session.take_answered_ping().is_some() => self.tell(Mirror::handle_activity),
                None => {}
            }
        }
    }

    fn handle_update(&self, update: Update) -> Result<(), ValueError> {
        let (time, (tenant, id)) = (self.with_clock(ElapsedClock::time), self.id);
        let bytes = self.values.cache.change(tenant, |view| {
            let changed = view.handle_update(id, update, time);
            (view.mirrored_bytes(), changed)
        });
        self.health.send_replace(Health::Accepted);
        if bytes <= self.values.max_watched_bytes {
            return Ok(());
        }
        let limit = self.values.max_watched_bytes >> 20;
        Err(ValueError::Unknown(format!(
            "the watched values take more than {limit} MiB: watch fewer keys, or raise this process's memory limit"
        )))
    }

    async fn find_another_daemon(&self, daemon: Option<Incarnation>) -> AnySession {
        loop {
            sleep(Duration::from_millis(MOVE_MS)).await;
            if self.values.cache.with_mirror(self.id, Mirror::review_daemon) == Some(true)
                && let Some(other) = self.values.connector.connect_to_another(daemon).await
            {
                return other;
            }
        }
    }
}
