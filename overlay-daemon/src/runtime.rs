//! The tokio runtimes of a daemon.
//!
//! | Runtime | Runs | Threads |
//! | --- | --- | --- |
//! | hub | the hub, dialers and their sessions, local clients, the first accepted sessions | one |
//! | workers | further sessions, the admin server, signals and the drain | one per processor, at most 8 |
//! | handshakes | accepting over TCP, TLS handshakes | one per two processors, at most 4, at lower priority |
//! | quic | accepting over QUIC, its handshakes and packets | one per two processors, at most 4 |
//!
//! Waking another thread costs more than forwarding a small message, so a daemon with few sessions reads, decides and
//! writes on one. If that hangs, the workers still report it and obey signals.
//!
//! A TLS handshake costs as much CPU time as hundreds of messages, and anybody can ask for one. Beside sessions, a
//! thousand handshakes at once would delay them all. Connections that this daemon dials are few: they are configured.
//!
//! QUIC has threads of its own because quinn holds one lock for the handshakes and packets of an
//! endpoint. At lower priority, a handshake would block the packets of every session.

use std::ffi::OsStr;
use std::num::NonZero;
use std::panic::resume_unwind;
use std::thread::{self, available_parallelism};
use std::{env, io};

use rustix::process::nice;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The most processors for which threads are started. A daemon without a cpu limit sees all those of its node. Each
/// thread takes memory and a pid, and every message passes through the hub's one thread anyway.
const MAX_PROCESSORS: usize = 8;
/// Sets the number of workers, as in any program that uses tokio.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";
/// The nice(2) value of handshake threads. When sessions need the processor too, handshakes get a
/// tenth of it.
const HANDSHAKE_NICENESS: i32 = 10;
/// Sessions of one listener that share the hub's thread: room for the peers of a planned mesh, and some clients.
const SESSIONS_BESIDE_HUB: usize = 16;

/// The runtimes of a daemon.
#[derive(Debug)]
pub struct Runtimes {
    hub: Handle,
    /// Ends the thread that owns the hub's runtime.
    stop_hub: DropGuard,
    workers: Runtime,
    handshakes: Runtime,
    quic: Runtime,
}

/// Where tasks run.
#[derive(Debug)]
pub struct RuntimeHandles {
    /// For accepting over TCP.
    pub handshakes: Handle,
    /// For QUIC.
    pub quic: Handle,
    /// For sessions, and everything else.
    pub sessions: SessionRuntimes,
}

/// Where sessions run.
#[derive(Clone, Debug)]
pub struct SessionRuntimes {
    /// The hub's thread.
    pub hub: Handle,
    /// The threads for further sessions.
    pub workers: Handle,
}

impl SessionRuntimes {
    /// The runtime for the next session of a listener that has `open` ones. The session stays there.
    #[must_use]
    pub fn next(&self, open: usize) -> &Handle {
        let has_one_processor = self.workers.metrics().num_workers() == 1;
        if open < SESSIONS_BESIDE_HUB || has_one_processor { &self.hub } else { &self.workers }
    }
}

/// The threads of each runtime but the hub's.
#[derive(Debug, PartialEq, Eq)]
struct PoolSizes {
    workers: usize,
    handshakes: usize,
    quic: usize,
}

impl PoolSizes {
    /// `chosen_workers` is the value of [`WORKERS_VARIABLE`].
    fn new(processors: usize, chosen_workers: Option<&OsStr>) -> io::Result<Self> {
        let processors = processors.min(MAX_PROCESSORS);
        let workers = match chosen_workers {
            None => processors,
            Some(text) => {
                let invalid =
                    |_| io::Error::other(format!("{WORKERS_VARIABLE} must be a number above 0, not {text:?}"));
                text.to_string_lossy().parse().map(NonZero::<usize>::get).map_err(invalid)?
            }
        };
        let half = processors.div_ceil(2);
        Ok(Self { workers, handshakes: half, quic: half })
    }
}

impl Runtimes {
    /// Starts all threads.
    ///
    /// # Errors
    /// The system cannot start a thread, or `TOKIO_WORKER_THREADS` is not valid.
    pub fn start() -> io::Result<Self> {
        let processors = available_parallelism().map_or(1, NonZero::get);
        let PoolSizes { workers, handshakes, quic } =
            PoolSizes::new(processors, env::var_os(WORKERS_VARIABLE).as_deref())?;
        let lower_priority = || {
            // If the system rejects it, handshakes run at normal priority.
            let _rejected = nice(HANDSHAKE_NICENESS);
        };
        let builder = Builder::new_multi_thread;
        let (hub, stop_hub) = start_hub_thread()?;
        Ok(Self {
            hub,
            stop_hub,
            workers: builder().worker_threads(workers).enable_all().build()?,
            handshakes: builder().worker_threads(handshakes).on_thread_start(lower_priority).enable_all().build()?,
            quic: builder().worker_threads(quic).enable_all().build()?,
        })
    }

    /// Runs a future on the workers' runtime and returns its output.
    ///
    /// The calling thread waits in pthread_join(3), which `tests/run tsan` needs: the ThreadSanitizer
    /// delays signals to a thread that waits in futex(2), as `Runtime::block_on` does.
    ///
    /// # Errors
    /// The system cannot start a thread.
    ///
    /// # Panics
    /// If the future panics.
    pub fn block_on<T, F>(&self, run: impl FnOnce(RuntimeHandles) -> F + Send) -> io::Result<T>
    where
        T: Send,
        F: Future<Output = T>,
    {
        let sessions = SessionRuntimes { hub: self.hub.clone(), workers: self.workers.handle().clone() };
        let handles =
            RuntimeHandles { sessions, handshakes: self.handshakes.handle().clone(), quic: self.quic.handle().clone() };
        thread::scope(|scope| {
            let running = thread::Builder::new().spawn_scoped(scope, || self.workers.block_on(run(handles)))?;
            running.join().map_or_else(|panic| resume_unwind(panic), Ok)
        })
    }

    /// Stops all threads without waiting for them.
    pub fn shutdown(self) {
        let Self { hub: _, stop_hub, workers, handshakes, quic } = self;
        drop(stop_hub);
        [workers, handshakes, quic].into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Starts a runtime without work stealing on a thread of its own. It runs until the guard is dropped. Nobody waits for
/// the thread, so that a daemon whose hub hangs can exit.
fn start_hub_thread() -> io::Result<(Handle, DropGuard)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let stop = CancellationToken::new();
    let started = (runtime.handle().clone(), stop.clone().drop_guard());
    thread::Builder::new().name("hub".into()).spawn(move || {
        runtime.block_on(stop.cancelled());
        runtime.shutdown_background();
    })?;
    Ok(started)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pools_are_capped_unless_the_workers_are_chosen() {
        for (processors, chosen, workers, half) in
            [(1, None, 1, 1), (5, None, 5, 3), (192, None, 8, 4), (192, Some("32"), 32, 4), (192, Some("1"), 1, 4)]
        {
            let sizes = PoolSizes::new(processors, chosen.map(OsStr::new)).unwrap();
            assert_eq!(sizes, PoolSizes { workers, handshakes: half, quic: half }, "{processors}, {chosen:?}");
        }
        for invalid in ["0", "", "many"] {
            PoolSizes::new(2, Some(OsStr::new(invalid))).unwrap_err();
        }
    }

    #[test]
    fn deadlines_pass_and_the_daemon_exits_while_the_hub_hangs() {
        let runtimes = Runtimes::start().unwrap();
        let (_release, released) = std::sync::mpsc::sync_channel::<()>(0);
        let waited = runtimes.block_on(|handles| async move {
            let (hanging, hangs) = tokio::sync::oneshot::channel();
            let hub = handles.sessions.hub.spawn(async move { (hanging.send(()), released.recv()) });
            hangs.await.unwrap();
            tokio::time::timeout(std::time::Duration::from_millis(1), hub).await
        });
        assert!(waited.unwrap().is_err());
        runtimes.shutdown();
    }

    #[test]
    fn sessions_leave_the_hubs_thread_when_they_are_many_and_there_are_other_processors() {
        let hub = Builder::new_current_thread().build().unwrap();
        for (processors, open, is_beside_hub) in [(2, 0, true), (2, 15, true), (2, 16, false), (1, 10_000, true)] {
            let workers = Builder::new_multi_thread().worker_threads(processors).build().unwrap();
            let runtimes = SessionRuntimes { hub: hub.handle().clone(), workers: workers.handle().clone() };
            assert_eq!(runtimes.next(open).id() == hub.handle().id(), is_beside_hub, "{processors}, {open}");
        }
    }
}
