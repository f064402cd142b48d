//! The tokio runtimes of a daemon.
//!
//! | Runtime | Runs | Threads |
//! | --- | --- | --- |
//! | hub | the hub, dialers and their sessions, local clients, the first accepted sessions | one |
//! | workers | further sessions, the admin server | one per processor |
//! | handshakes | accepting over TCP, TLS handshakes | half as many, at lower priority |
//! | quic | accepting over QUIC, its handshakes and packets | half as many |
//!
//! Waking another thread costs more than forwarding a small message, so a daemon with few sessions reads, decides and
//! writes on one. The admin server is elsewhere, so that it can report a hub that hangs.
//!
//! A TLS handshake costs as much CPU time as hundreds of messages, and anybody can ask for one. Beside sessions, a
//! thousand handshakes at once would delay them all. Connections that this daemon dials are few: they are configured.
//!
//! QUIC has threads of its own because quinn holds one lock for the handshakes and packets of an
//! endpoint. At lower priority, a handshake would block the packets of every session.

use std::io;
use std::num::NonZero;
use std::panic::resume_unwind;
use std::thread::{self, available_parallelism};

use rustix::process::nice;
use tokio::runtime::{Builder, Handle, Runtime};

/// The nice(2) value of handshake threads. When sessions need the processor too, handshakes get a
/// tenth of it.
const HANDSHAKE_NICENESS: i32 = 10;
/// Sessions of one listener that share the hub's thread: room for the peers of a planned mesh, and some clients.
const SESSIONS_BESIDE_HUB: usize = 16;

/// The runtimes of a daemon.
#[derive(Debug)]
pub struct Runtimes {
    hub: Runtime,
    workers: Runtime,
    handshakes: Runtime,
    quic: Runtime,
}

/// Where the servers run.
#[derive(Debug)]
pub struct AcceptRuntimes {
    /// For TCP.
    pub handshakes: Handle,
    /// For QUIC.
    pub quic: Handle,
    /// For the sessions that they accept, and the admin server.
    pub sessions: SessionRuntimes,
}

/// Where sessions run.
#[derive(Clone, Debug)]
pub struct SessionRuntimes {
    /// The hub's thread.
    pub hub: Handle,
    /// One thread per processor.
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

impl Runtimes {
    /// Starts all threads.
    ///
    /// # Errors
    /// The system cannot start a thread.
    pub fn start() -> io::Result<Self> {
        let half = available_parallelism().map_or(1, NonZero::get).div_ceil(2);
        let lower_priority = || {
            // If the system rejects it, handshakes run at normal priority.
            let _rejected = nice(HANDSHAKE_NICENESS);
        };
        let builder = Builder::new_multi_thread;
        Ok(Self {
            hub: Builder::new_current_thread().enable_all().build()?,
            workers: builder().enable_all().build()?,
            handshakes: builder().worker_threads(half).on_thread_start(lower_priority).enable_all().build()?,
            quic: builder().worker_threads(half).enable_all().build()?,
        })
    }

    /// Runs a future on the hub's runtime and returns its output.
    ///
    /// The calling thread waits in pthread_join(3), which `tests/run tsan` needs: the ThreadSanitizer
    /// delays signals to a thread that waits in futex(2), as `Runtime::block_on` does.
    ///
    /// # Errors
    /// The system cannot start a thread.
    ///
    /// # Panics
    /// If the future panics.
    pub fn block_on<T, F>(&self, run: impl FnOnce(AcceptRuntimes) -> F + Send) -> io::Result<T>
    where
        T: Send,
        F: Future<Output = T>,
    {
        let sessions = SessionRuntimes { hub: self.hub.handle().clone(), workers: self.workers.handle().clone() };
        let accept =
            AcceptRuntimes { sessions, handshakes: self.handshakes.handle().clone(), quic: self.quic.handle().clone() };
        thread::scope(|scope| {
            let running =
                thread::Builder::new().name("hub".into()).spawn_scoped(scope, || self.hub.block_on(run(accept)))?;
            running.join().map_or_else(|panic| resume_unwind(panic), Ok)
        })
    }

    /// Stops all threads without waiting for blocking work, such as a DNS lookup.
    pub fn shutdown(self) {
        let Self { hub, workers, handshakes, quic } = self;
        [hub, workers, handshakes, quic].into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
