//! Tells any task whether the application's copy of a watch's values is current.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use overlay_protocol::client::values::State;
use overlay_protocol::counts::Cause;
use overlay_protocol::time::Millis;
use overlay_transport::system::clock::Clock;
use tokio::sync::Notify;

use crate::currency::{Currency, NotCurrent, wait_for};
use crate::elapsed::ElapsedClock;

/// How far the application may lag behind its watch.
const MAX_LAG_MS: u64 = 5_000;
/// How often a watch that has a monitor and no changes confirms that.
pub(super) const CONFIRM_EVERY: Duration = Duration::from_secs(1);
/// The reason of a watch that is current, but lacks keys that the mesh has lost.
const UNKNOWN: &str = "unknown";

/// Says whether what an application has had from a [`Watch`](super::Watch) is current. It is cheap to clone, so the tasks
/// that use the values can check it each time.
///
/// It goes by the clock. So it turns false by itself within 5 s if the loop over the watch is stuck or falls behind, the
/// runtime is blocked, or the process was frozen.
#[derive(Clone)]
pub struct WatchMonitor(Arc<Shared>);

struct Shared {
    state: Mutex<MonitorState>,
    changed: Notify,
}

struct MonitorState {
    clock: ElapsedClock,
    currency: Currency,
    has_ended: bool,
}

impl WatchMonitor {
    /// Whether the watch is [synced](super::ValueState::is_synced), and the application has had all that it got more than
    /// 5 s ago.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.reason().is_none()
    }

    /// Why it is not current: a word of [`Doubt::reason`](crate::Doubt::reason), or `unknown` if the mesh has lost keys.
    /// None if it is.
    #[must_use]
    pub fn reason(&self) -> Option<&'static str> {
        let mut state = self.lock();
        let now = state.clock.time().now;
        state.currency.reason(now)
    }

    /// Waits until it is current. Another task must read the watch meanwhile.
    ///
    /// # Errors
    /// It is not current after `timeout`, or the watch has ended.
    pub async fn wait_until_current(&self, timeout: Duration) -> Result<(), NotCurrent> {
        wait_for(&self.0.changed, timeout, || self.is_current() || self.lock().has_ended).await;
        let Some(reason) = self.reason() else { return Ok(()) };
        let detail = match reason {
            _ if self.lock().has_ended => "the watch is closed",
            UNKNOWN => "the mesh has lost some of the keys",
            _ => return Err(NotCurrent::new(reason)),
        };
        Err(NotCurrent { reason, detail: detail.to_owned() })
    }

    fn set(&self, currency: Currency) {
        self.lock().currency = currency;
        self.0.changed.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for WatchMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchMonitor").field("reason", &self.reason()).finish()
    }
}

/// A watch's end of its monitors. Dropping it tells them that the watch has ended.
pub(super) struct Reporter {
    pub(super) monitor: WatchMonitor,
    /// What holds once the application has had the changes that were last taken from the mirror.
    after_batch: Option<Currency>,
}

impl Reporter {
    pub(super) fn new() -> Self {
        let currency = Currency::Lost(Cause::Behind.label());
        let state = MonitorState { clock: ElapsedClock::new(Clock::start()), currency, has_ended: false };
        let shared = Shared { state: Mutex::new(state), changed: Notify::new() };
        Self { monitor: WatchMonitor(Arc::new(shared)), after_batch: None }
    }

    pub(super) fn now(&self) -> Millis {
        self.monitor.lock().clock.time().now
    }

    /// A batch of changes was taken from a mirror that had this state at `taken_at`. A doubt counts at once, and a
    /// confirmation only if the batch has all changes.
    pub(super) fn handle_batch(&mut self, state: Option<&State>, is_complete: bool, taken_at: Millis) {
        let reason = match state {
            Some(State { doubt: Some(doubt), .. }) => doubt.cause.label(),
            Some(State { unknown: Some(_), .. }) => UNKNOWN,
            None => Cause::Behind.label(),
            Some(_) => {
                self.after_batch = is_complete.then_some(Currency::Until(taken_at.after(MAX_LAG_MS)));
                return;
            }
        };
        self.monitor.set(Currency::Lost(reason));
    }

    /// The application has had all values of the last batch.
    pub(super) fn handle_caught_up(&mut self) {
        if let Some(currency) = self.after_batch.take() {
            self.monitor.set(currency);
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.monitor.lock().has_ended = true;
        self.monitor.set(Currency::DISCONNECTED);
    }
}
