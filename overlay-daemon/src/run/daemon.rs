//! A running daemon: waits for a signal, and drains.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use overlay_process::signals::Signals;
use overlay_protocol::config::Drain;
use overlay_transport::QuicEndpoints;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::accept::Shutdown;
use crate::hub::{Heartbeat, Input};

/// How long sessions may take to close after their last message was sent.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long the remaining tasks may take to end.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A running daemon. Dropping it ends all of its tasks.
pub(super) struct RunningDaemon {
    pub(super) drain: Drain,
    pub(super) hub: mpsc::Sender<Input>,
    pub(super) heartbeat: watch::Receiver<Heartbeat>,
    pub(super) draining: watch::Sender<bool>,
    pub(super) shutdown: Shutdown,
    pub(super) quic_endpoints: Arc<QuicEndpoints>,
    pub(super) tasks: Tasks,
}

/// The tasks of a daemon, by when they end.
#[derive(Default)]
pub(super) struct Tasks {
    /// Accept loops. They end with their last session.
    pub(super) accept_loops: JoinSet<()>,
    /// Dialers, reloads and the readiness monitor. They are dropped after the drain.
    pub(super) helpers: JoinSet<()>,
    /// The hub, the worker for objects and the admin server. They end last.
    pub(super) servers: JoinSet<()>,
}

impl RunningDaemon {
    /// Runs until a signal, and then drains. A second signal ends the daemon at once.
    pub(super) async fn run(mut self, signals: &mut Signals) -> ExitCode {
        let failed = tokio::select! {
            () = signals.next() => false,
            // None of these tasks ends by itself, so it panicked. The daemon does not work without it.
            _ = self.tasks.servers.join_next() => true,
            _ = self.tasks.accept_loops.join_next() => true,
            _ = self.tasks.helpers.join_next() => true,
        };
        if failed {
            tracing::error!("a task has ended unexpectedly, stopping");
            return ExitCode::FAILURE;
        }
        tracing::info!("stopping: draining");
        tokio::select! {
            () = self.drain() => {
                tracing::info!("stopped");
                ExitCode::SUCCESS
            }
            () = signals.next() => {
                tracing::warn!("stopped at once by a second signal");
                ExitCode::FAILURE
            }
        }
    }

    /// Turns unready, waits until load balancers have noticed, sends all queued messages, closes the
    /// sessions, and ends the tasks.
    async fn drain(&mut self) {
        self.draining.send_replace(true);
        tokio::time::sleep(Duration::from_millis(self.drain.delay_ms)).await;
        self.shutdown.accepting.cancel();
        let queues_empty = Self::request(&self.hub, Input::Drain, &mut self.heartbeat, |beat| beat.is_drained);
        if timeout(Duration::from_millis(self.drain.timeout_ms), queues_empty).await.is_err() {
            tracing::warn!("the drain timeout has passed, queued messages are lost and objects not handed over");
        }
        let sessions_closed = Self::request(&self.hub, Input::CloseSessions, &mut self.heartbeat, |beat| beat.is_empty);
        // After the timeout, the remaining sessions end with their accept loops.
        let _timed_out = timeout(CLOSE_TIMEOUT, sessions_closed).await;
        self.shutdown.all.cancel();
        let ended = async {
            self.tasks.helpers.shutdown().await;
            self.quic_endpoints.close().await;
            while self.tasks.accept_loops.join_next().await.is_some() {}
            while self.tasks.servers.join_next().await.is_some() {}
        };
        if timeout(JOIN_TIMEOUT, ended).await.is_err() {
            tracing::warn!("a task did not end in time");
        }
    }

    /// Sends an input to the hub, and waits until its heartbeat shows the result or the hub is gone.
    async fn request(
        hub: &mpsc::Sender<Input>,
        input: Input,
        heartbeat: &mut watch::Receiver<Heartbeat>,
        is_done: impl FnMut(&Heartbeat) -> bool,
    ) {
        if hub.send(input).await.is_ok() {
            let _hub_gone = heartbeat.wait_for(is_done).await;
        }
    }
}
