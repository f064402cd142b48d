//! The hub: the task that owns the core's [`Node`]. It passes events to the node, and carries out what
//! the node decides. It never waits for a session, so that a slow one delays nobody else.
//!
//! | Channel | From | Carries |
//! | --- | --- | --- |
//! | [`Hub::inputs`] | readers, reloads, the drain | [`Input`]: frames and other events |
//! | [`Hub::idle_writers`] | writers | that a writer has sent its batch and needs another |
//! | [`Hub::readiness`] | the readiness monitor | whether to shed writes |
//! | [`BatchSender`] | the hub | the next [`Batch`] of one writer |
//! | [`overlay_sync::ReadGate`] | the hub | whether and when one reader may read |
//! | [`Hub::objects`] | the hub | what happens on the streams of objects |
//! | [`Hub::heartbeat`] | the hub | its state, for readiness and the drain |

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError};

use overlay_core::node::{Node, SessionId};
use overlay_core::transfer;
use overlay_sync::ByteCounter;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

use crate::metrics::Metrics;
use overlay_transport::clock::Clock;

mod input;
mod state;

pub use input::{Batch, BatchSender, Heartbeat, Input, Peers, ReadinessState, SessionEnd};
use state::{HEARTBEAT_MS, HubState};

/// The capacity of the channels to the hub. When they are full, readers wait, and flow control slows
/// down the clients.
pub const QUEUE_CAPACITY: usize = 256;
/// The most inputs that are handled before frames are sent, so that one write carries the results of
/// all of them. Only inputs that are already waiting are combined: the hub waits for no more.
const MAX_INPUTS_PER_TURN: usize = QUEUE_CAPACITY;

/// The hub before it runs.
pub struct Hub {
    /// The state machine of the daemon.
    pub node: Node,
    /// The daemon's clock.
    pub clock: Clock,
    /// Counts requests, rejections and gossip.
    pub metrics: Arc<Metrics>,
    /// The memory of all read buffers, and of frames in [`Self::inputs`].
    pub read_bytes: ByteCounter,
    /// The configured peers.
    pub peers: Peers,
    /// Events.
    pub inputs: mpsc::Receiver<Input>,
    /// Writers without a batch. A channel of its own, because it must not wait behind a flood of frames.
    pub idle_writers: mpsc::Receiver<(SessionId, BatchSender)>,
    /// The daemon's readiness. A channel of its own, so that a client that fills [`Self::inputs`] cannot
    /// keep the hub from shedding writes.
    pub readiness: watch::Receiver<ReadinessState>,
    /// The worker for objects. What it has no room for waits in the node.
    pub objects: SyncSender<Vec<transfer::Event>>,
    /// The hub's state.
    pub heartbeat: watch::Sender<Heartbeat>,
}

impl Hub {
    /// Runs until `stop` is triggered or all senders of inputs are gone.
    pub async fn run(self, stop: CancellationToken) {
        let Self {
            node,
            clock,
            metrics,
            read_bytes,
            peers,
            mut inputs,
            mut idle_writers,
            mut readiness,
            objects,
            heartbeat,
        } = self;
        let mut state = HubState::new(node, clock, metrics, peers, heartbeat);
        let mut object_events = Vec::new();
        loop {
            let next_heartbeat = clock.now().after(HEARTBEAT_MS);
            let wake = state.next_timeout().map_or(next_heartbeat, |at| at.min(next_heartbeat));
            let input = tokio::select! {
                () = stop.cancelled() => return,
                Some((id, writer)) = idle_writers.recv() => {
                    state.handle_idle_writer(id, writer);
                    None
                }
                input = inputs.recv() => match input {
                    Some(input) => Some(input),
                    None => return,
                },
                () = sleep_until(clock.instant_at(wake)) => None,
            };
            state.handle_read_bytes(read_bytes.total());
            if readiness.has_changed().unwrap_or(false) {
                state.handle_readiness(readiness.borrow_and_update().clone());
            }
            if let Some(input) = input {
                state.handle_input(input);
                for _ in 1..MAX_INPUTS_PER_TURN {
                    let Ok(input) = inputs.try_recv() else { break };
                    state.handle_input(input);
                }
            }
            while let Ok((id, writer)) = idle_writers.try_recv() {
                state.handle_idle_writer(id, writer);
            }
            state.finish_turn();
            if object_events.is_empty() {
                object_events = state.poll_object_events();
            }
            if !object_events.is_empty()
                && let Err(TrySendError::Full(events)) = objects.try_send(std::mem::take(&mut object_events))
            {
                object_events = events;
            }
        }
    }
}
