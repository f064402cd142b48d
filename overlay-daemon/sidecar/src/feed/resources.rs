//! What all feeds share: the clock, the memory budget, and the sessions for which they compete.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use overlay_process::budget::{Budget, LIMIT_SETTING};
use overlay_protocol::client::feeds::ReplayTurn;
use overlay_protocol::client::subscriber::TableSizes;
use overlay_protocol::time::Millis;
use overlay_transport::system::clock::Clock;
use overlay_transport::system::restart;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use super::session_memory::{AdmittedReplay, AdmittedSession, SessionMemory};
use crate::event::OctetStream;
use crate::problem::Problem;

const MAX_SESSIONS: usize = TableSizes::DEFAULT.sessions;
/// A replay counts as delayed once it has waited so long for the attempts of others to connect.
const DIAL_WAIT: Duration = Duration::from_secs(1);
/// How often a replay that waits for memory looks whether there is some.
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL_MS: u64 = 30_000;

/// The session of a live feed.
#[derive(Debug)]
pub(super) struct LiveSession {
    _permit: OwnedSemaphorePermit,
    pub(super) memory: AdmittedSession,
}

/// What all feeds share.
#[derive(Debug)]
pub(super) struct FeedResources {
    pub(super) clock: Clock,
    pub(super) budget: Arc<Budget>,
    pub(super) octet_stream: OctetStream,
    live: Arc<Semaphore>,
    replays: Semaphore,
    memory: SessionMemory,
    /// Lets one feed at a time render a large message.
    large_step: Semaphore,
    /// The replays that wait for a session, or for its memory.
    waiting_replays: AtomicUsize,
    /// When the log last said that the mesh is away.
    logged_at: AtomicU64,
    /// No replay begins before this time, so that a feed which always panics doesn't spin.
    restart_at: AtomicU64,
}

impl FeedResources {
    pub(super) fn new(octet_stream: OctetStream, budget: Arc<Budget>) -> Self {
        Self {
            clock: Clock::start(),
            memory: SessionMemory::new(Arc::clone(&budget)),
            budget,
            octet_stream,
            live: Arc::new(Semaphore::new(MAX_SESSIONS)),
            replays: Semaphore::new(MAX_SESSIONS),
            large_step: Semaphore::new(1),
            waiting_replays: AtomicUsize::new(0),
            logged_at: AtomicU64::new(0),
            restart_at: AtomicU64::new(0),
        }
    }

    pub(super) fn open_live(&self) -> Result<LiveSession, Problem> {
        let permit = Arc::clone(&self.live).try_acquire_owned().map_err(|_| {
            Problem::unavailable(format!(
                "all {MAX_SESSIONS} sessions with the mesh are in use: subscriptions with the same token share one"
            ))
        })?;
        Ok(LiveSession { _permit: permit, memory: self.memory.evict_and_admit_live()? })
    }

    pub(super) fn handle_panic(&self) {
        self.restart_at.store(self.clock.now().0 + restart::DELAY.as_millis() as u64, Ordering::Relaxed);
    }

    async fn wait_for_restart(&self) {
        let wait_ms = self.restart_at.load(Ordering::Relaxed).saturating_sub(self.clock.now().0);
        if wait_ms > 0 {
            sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Waits until a replay may have one of the sessions. Here and below, `handle_delay` is called if that takes long.
    pub(super) async fn wait_for_session(&self, handle_delay: &impl Fn()) -> Option<SemaphorePermit<'_>> {
        self.wait_for_restart().await;
        if let Ok(permit) = self.replays.try_acquire() {
            return Some(permit);
        }
        self.log_delay(&"all sessions that read the log are in use");
        handle_delay();
        let _waiting = Waiting::new(&self.waiting_replays);
        self.replays.acquire().await.ok()
    }

    /// Waits until a replay may try to connect. If the attempts of others hang, its readers get their answers meanwhile.
    async fn wait_for_dial(&self, handle_delay: &impl Fn()) -> Option<SemaphorePermit<'_>> {
        let mut dial = pin!(self.memory.await_dial());
        if let Ok(dial) = timeout(DIAL_WAIT, &mut dial).await {
            return dial;
        }
        handle_delay();
        dial.await
    }

    /// Admits a replay to the budget. It waits until it fits: its readers were admitted, and are only behind.
    pub(super) async fn wait_for_memory(
        &self,
        handle_delay: &impl Fn(),
    ) -> (AdmittedReplay<'_>, Option<SemaphorePermit<'_>>) {
        loop {
            let dial = self.wait_for_dial(handle_delay).await;
            if let Some(replay) = self.memory.evict_and_admit_replay() {
                return (replay, dial);
            }
            drop(dial);
            self.budget.note_delay();
            self.log_delay(&format_args!(
                "the sidecar's memory has no room for another session that reads the log: raise {LIMIT_SETTING}"
            ));
            handle_delay();
            let _waiting = Waiting::new(&self.waiting_replays);
            sleep(MEMORY_INTERVAL).await;
        }
    }

    /// Waits until a feed may render a large message. Its line can take three times what the session has reserved, so the
    /// feed keeps the permit until it has made room for the line.
    pub(super) async fn wait_for_large_step(&self) -> Option<SemaphorePermit<'_>> {
        self.budget.limit()?;
        let permit = self.large_step.acquire().await.ok();
        self.budget.await_allocator().await;
        permit
    }

    /// Whether a replay must give up its session: another one waits for it, or its stalled readers hold scarce memory.
    pub(super) fn ends_turn(&self, turn: &ReplayTurn) -> bool {
        let now = self.clock.now();
        let has_come = |at: Option<Millis>| at.is_some_and(|at| at <= now);
        let is_wanted = self.waiting_replays.load(Ordering::Relaxed) > 0;
        (is_wanted && has_come(turn.ends_at())) || (has_come(turn.stalls_at()) && self.memory.is_short())
    }

    /// Whether replays compete for sessions or memory.
    pub(super) fn is_short(&self) -> bool {
        self.waiting_replays.load(Ordering::Relaxed) > 0 || self.memory.is_short()
    }

    pub(super) fn log_delay(&self, error: &dyn std::fmt::Display) {
        let now = self.clock.now().0;
        if now >= self.logged_at.load(Ordering::Relaxed) + LOG_INTERVAL_MS {
            self.logged_at.store(now, Ordering::Relaxed);
            overlay_process::stderr::print_line(format_args!("warning: subscriptions wait for the mesh: {error}"));
        }
    }
}

/// Counts a replay as waiting, until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
