//! The thread that runs the core's engine of objects. It hashes pieces and waits for the disk, so that the hub needn't.
//!
//! ```text
//! hub ──events──> worker (owns the Engine and the folder) ──Input::Objects──> hub
//! ```

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::Context as _;
use overlay_core::objects::{Disk, Engine, Event, Outcome};
use overlay_protocol::config::DaemonConfig;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::object::ONLY_COPIES_LOG_TARGET;
use overlay_protocol::report::ObjectStats;
use overlay_transport::system::clock::Clock;
use rustix::io::Errno;
use tokio::sync::mpsc;

use crate::hub::Input;
use crate::metrics::Metrics;

mod folder;

use folder::Folder;

/// The engine of the process `daemon` with so many configured peers, and with the objects that are on the disk.
///
/// # Errors
/// The folder of `[storage]` cannot be used.
pub fn load(config: &DaemonConfig, (daemon, peers): (Incarnation, usize), clock: Clock) -> anyhow::Result<Engine> {
    let new = |disk: Option<Box<dyn Disk>>| Engine::new(daemon, peers, config.object_limits(), disk, clock.time());
    let Some(storage) = &config.storage else { return Ok(new(None)) };
    let field = |path: &std::path::Path| format!("storage.path: {}", path.display());
    let (folder, manifests) = Folder::open(&storage.path).with_context(|| field(&storage.path))?;
    let mut engine = new(Some(Box::new(folder)));
    for (file, path) in manifests {
        let manifest = match std::fs::read(&path) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Vec::new(), // as any other damage
            read => read.with_context(|| field(&path))?,
        };
        engine.load(file, &manifest).with_context(|| field(&path))?;
    }
    Ok(engine)
}

/// The worker before it runs.
pub struct Worker {
    /// Decides everything.
    pub engine: Engine,
    /// What the hub passes on.
    pub events: Receiver<Vec<Event>>,
    /// Takes the commands.
    pub hub: mpsc::Sender<Input>,
    /// Takes the statistics.
    pub metrics: Arc<Metrics>,
    /// The daemon's clock.
    pub clock: Clock,
}

impl Worker {
    /// Blocks its thread until the hub has stopped.
    pub fn run(mut self) {
        let mut before = ObjectStats::default();
        while let Some(events) = self.next_events() {
            // The hub may have more events, and waits for no room in the channel: an answer wakes it.
            let must_answer = !events.is_empty();
            let Outcome { commands, lost, warnings, stats } = self.engine.handle(events, self.clock.time());
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            self.metrics.objects.update(before, stats);
            if !lost.is_empty() && self.hub.blocking_send(Input::LostObjects(lost)).is_err() {
                break;
            }
            let has_news = std::mem::replace(&mut before, stats) != stats || !commands.is_empty();
            if (must_answer || has_news) && self.hub.blocking_send(Input::Objects(commands, stats)).is_err() {
                break;
            }
        }
        if before.unpaired > 0 {
            tracing::warn!(target: ONLY_COPIES_LOG_TARGET, objects = before.unpaired, "stopping with objects that no peer keeps");
        }
    }

    /// Waits for events, at most until the engine's deadline.
    fn next_events(&self) -> Option<Vec<Event>> {
        let wait = self.engine.poll_timeout().map(|at| Duration::from_millis(at.since(self.clock.now())));
        match self.events.recv_timeout(wait.unwrap_or(Duration::MAX)) {
            Ok(events) => Some(events),
            Err(RecvTimeoutError::Timeout) => Some(Vec::new()),
            Err(RecvTimeoutError::Disconnected) => None,
        }
    }
}
