//! A publisher and subscribers for zenoh's router: its own library, in the program of `tests/benchmarks/peers`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_tests::process::Process;
use overlay_tests::wait::DEADLINE;

use super::round::{Generator, Shape};
use crate::servers::{Server, peers_program};

/// The process of the clients.
pub(super) struct Clients {
    process: Process,
    /// Its standard input and output.
    control: BufReader<UnixStream>,
}

impl Clients {
    /// Starts them on the caller's core, and waits until they publish.
    pub(super) fn connect(router: &Server, shape: Shape) -> Result<Self> {
        let (control, theirs) = UnixStream::pair()?;
        control.set_read_timeout(Some(DEADLINE))?;
        let input = OwnedFd::from(theirs.try_clone()?);
        let output = OwnedFd::from(theirs);
        let folder = router.folder.path();
        let process = Process::start("zenoh's clients", &peers_program()?, &folder.join("clients.log"), |command| {
            command.stdin(input).stdout(output).arg("zenoh-clients").arg(folder);
            command.args([router.address.to_string(), shape.subscribers.to_string(), shape.size.to_string()]);
        })?;
        let mut clients = Self { process, control: BufReader::new(control) };
        clients.run(Duration::ZERO)?;
        Ok(clients)
    }

    fn read_counts(&mut self) -> Result<u64> {
        let mut line = String::new();
        let deliveries = self.control.read_line(&mut line).ok().and_then(|_| line.trim_end().parse().ok());
        deliveries.with_context(|| format!("the clients failed:\n{}", self.process.log_tail()))
    }
}

impl Generator for Clients {
    fn process(&self) -> u32 {
        self.process.id()
    }

    fn run(&mut self, span: Duration) -> Result<u64> {
        std::thread::park_timeout(span);
        self.process.check()?;
        self.control.get_mut().write_all(b"\n")?;
        self.read_counts()
    }

    fn finish(mut self) -> Result<Option<u64>> {
        self.control.get_ref().shutdown(Shutdown::Write)?;
        let delivered = self.read_counts()?;
        let lost = self.read_counts()?;
        if lost > 0 {
            eprintln!("zenoh has lost {lost} of {} deliveries in a round", delivered + lost);
        }
        Ok(Some(delivered))
    }
}
