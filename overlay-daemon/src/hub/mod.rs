//! The hub: the task that owns the core's [`Daemon`]. It passes events to the core, and carries out what
//! the core decides. It never waits for a session, so that a slow one delays nobody else.
//!
//! | Channel | From | Carries |
//! | --- | --- | --- |
//! | [`Hub::inputs`] | readers, reloads, the drain | [`Input`]: frames and other events |
//! | [`Hub::idle_writers`] | writers | that a writer has sent its batch and needs another |
//! | [`Hub::readiness`] | the readiness monitor | whether to shed writes |
//! | [`BatchSender`] | the hub | the next [`Batch`] of one writer |
//! | [`overlay_shared_state::ReadControl`] | the hub | whether and when one reader may read |
//! | [`Hub::objects`] | the hub | what happens on the streams of objects |
//! | [`Hub::heartbeat`] | the hub | its state, for readiness and the drain |

use std::iter::from_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError};

use overlay_core::daemon::{Daemon, SessionId};
use overlay_core::objects;
use overlay_protocol::time::Millis;
use overlay_shared_state::ByteCounter;
use overlay_transport::WindowMemory;
use overlay_transport::system::clock::Clock;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

use crate::metrics::Metrics;

mod input;
mod heartbeat;
mod outages;
mod state;

pub use heartbeat::Heartbeat;
pub use input::{Batch, BatchSender, Input, Peers, ReadinessState};
use state::HubState;

/// The capacity of the channels to the hub. When they are full, readers wait, and flow control slows
/// down the clients.
pub const QUEUE_CAPACITY: usize = 256;
/// The most inputs that are handled before frames are sent, so that one write carries the results of
/// all of them. Only inputs that are already waiting are combined: the hub waits for no more.
const MAX_INPUTS_PER_TURN: usize = QUEUE_CAPACITY;

/// The hub before it runs.
pub struct Hub {
    /// The state machine of the daemon.
    pub daemon: Daemon,
    /// The daemon's clock.
    pub clock: Clock,
    /// Counts requests, rejections and gossip.
    pub metrics: Arc<Metrics>,
    /// The memory of all read buffers, and of frames in [`Self::inputs`].
    pub read_bytes: ByteCounter,
    /// How much of that clients may leave unread. The hub keeps it at what the core has memory for.
    pub max_unread_bytes: Arc<AtomicU64>,
    /// The memory from which QUIC's windows grow. The hub keeps it at what the core can spare.
    pub window_memory: WindowMemory,
    /// The configured peers.
    pub peers: Peers,
    /// Events.
    pub inputs: mpsc::Receiver<Input>,
    /// Writers without a batch. A channel of its own, because it must not wait behind a flood of frames.
    pub idle_writers: mpsc::Receiver<(SessionId, BatchSender)>,
    /// The daemon's readiness. A channel of its own, so that a client that fills [`Self::inputs`] cannot
    /// keep the hub from shedding writes.
    pub readiness: watch::Receiver<ReadinessState>,
    /// The worker for objects. What it has no room for waits in the core.
    pub objects: SyncSender<Vec<objects::Event>>,
    /// The hub's state.
    pub heartbeat: watch::Sender<Heartbeat>,
}

impl Hub {
    /// Runs until `stop` is triggered or all senders of inputs are gone.
    pub async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.run_turns()).await;
    }

    async fn run_turns(self) {
        let Self {
            daemon,
            clock,
            metrics,
            read_bytes,
            max_unread_bytes,
            window_memory,
            peers,
            mut inputs,
            mut idle_writers,
            mut readiness,
            objects,
            heartbeat,
        } = self;
        let mut state = HubState::new(daemon, clock, metrics, peers, heartbeat);
        let mut object_events = Vec::new();
        let mut wake_at = clock.now();
        let mut timer = pin!(sleep_until(clock.instant_at(wake_at)));
        loop {
            let mut input = None;
            let mut idle_writer = None;
            tokio::select! {
                // Whichever wakes it, a turn serves both channels and the deadlines.
                biased;
                received = inputs.recv() => match received {
                    Some(received) => input = Some(received),
                    None => return,
                },
                Some(writer) = idle_writers.recv() => idle_writer = Some(writer),
                () = &mut timer => wake_at = Millis::NEVER,
            }
            state.begin_turn(read_bytes.total());
            max_unread_bytes.store(state.max_unread_bytes(), Ordering::Relaxed);
            window_memory.resize(state.spare_memory());
            if readiness.has_changed().unwrap_or(false) {
                state.handle_readiness(readiness.borrow_and_update().clone());
            }
            let waiting = from_fn(|| input.take().or_else(|| inputs.try_recv().ok()));
            waiting.take(MAX_INPUTS_PER_TURN).for_each(|input| state.handle_input(input));
            while let Some((id, writer)) = idle_writer.take().or_else(|| idle_writers.try_recv().ok()) {
                state.handle_idle_writer(id, writer);
            }
            let next_turn = state.finish_turn();
            // Setting a timer can cost a system call, so one that is too early stays.
            if next_turn < wake_at {
                wake_at = next_turn;
                timer.as_mut().reset(clock.instant_at(wake_at));
            }
            if object_events.is_empty() {
                object_events = state.poll_object_events();
            }
            if !object_events.is_empty()
                && let Err(TrySendError::Full(events)) = objects.try_send(std::mem::take(&mut object_events))
            {
                object_events = events;
            }
            // Other threads can keep the channels full, and the core may have more to do at once. Sessions on this thread
            // need their turn too.
            if !inputs.is_empty() || !idle_writers.is_empty() || next_turn == Millis::AT_ONCE {
                tokio::task::yield_now().await;
            }
        }
    }
}
