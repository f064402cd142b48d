//! One measurement of a server at full speed.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_tests::process::cpu_time;
use overlay_tests::wait::now;

use crate::link::loopback_bytes;

const WARM_UP: Duration = Duration::from_millis(500);

/// The load of a round.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    /// Bytes of a payload.
    pub(super) size: usize,
    pub(super) subscribers: usize,
    /// Duration, without the warm-up.
    pub(super) span: Duration,
}

/// Clients that load a server.
pub(super) trait Generator {
    /// Id of the process in which they run.
    fn process(&self) -> u32;

    /// Runs for `span`. Returns the deliveries since the clients connected.
    fn run(&mut self, span: Duration) -> Result<u64>;

    /// Ends publishing. Returns all deliveries, or `None` if the server writes without a publisher. A lost message is
    /// an error, except with zenoh, whose losses are printed.
    fn finish(self) -> Result<Option<u64>>;
}

/// Figures of a round.
#[derive(Clone, Copy)]
pub(super) struct Round {
    /// CPU time of the server for each delivery.
    pub(super) nanoseconds: f64,
    /// Bytes for each delivery, on all connections and in both directions.
    pub(super) wire: f64,
    /// Deliveries per second, to all subscribers together.
    pub(super) rate: f64,
    /// Use of a core by the server, in percent.
    pub(super) server: f64,
    /// Use of a core by the load generator, in percent.
    pub(super) generator: f64,
}

impl Round {
    /// Measures the server with this process id.
    pub(super) fn measure<G: Generator>(
        process: u32,
        span: Duration,
        connect: impl FnOnce() -> Result<G>,
    ) -> Result<Self> {
        let unconnected = loopback_bytes()?;
        let mut clients = connect()?;
        let before = clients.run(WARM_UP)?;
        let wire = loopback_bytes()?;
        let began = now();
        let server = cpu_time(process)?;
        let generator = cpu_time(clients.process())?;
        let delivered = (clients.run(span)? - before) as f64;
        let wire = loopback_bytes()? - wire;
        let server = cpu_time(process)? - server;
        let generator = cpu_time(clients.process())? - generator;
        let elapsed = began.elapsed().as_secs_f64();
        ensure!(delivered > 0.0, "nothing was delivered");
        // Messages in queues distort the bytes of a span by some percent; handshakes add far less to the total.
        let wire = match clients.finish()? {
            Some(all) => (loopback_bytes()? - unconnected) as f64 / all as f64,
            None => wire as f64 / delivered,
        };
        Ok(Self {
            nanoseconds: server.as_nanos() as f64 / delivered,
            wire,
            rate: delivered / elapsed,
            server: 100.0 * server.as_secs_f64() / elapsed,
            generator: 100.0 * generator.as_secs_f64() / elapsed,
        })
    }
}
