//! Signals that end a process or make it reload.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGTERM and SIGINT: sent by a supervisor (Kubernetes, systemd) and by Ctrl-C.
pub const TERMINATION: [SignalKind; 2] = [SignalKind::terminate(), SignalKind::interrupt()];

/// A set of caught signals. Their default actions stay disabled until the process exits.
pub struct Signals(Vec<Signal>);

impl Signals {
    /// Catches `kinds` from now on. Needs a tokio runtime.
    ///
    /// # Errors
    /// The kernel rejects the handler, or a signal cannot be caught.
    pub fn catch(kinds: &[SignalKind]) -> io::Result<Self> {
        kinds.iter().map(|kind| signal(*kind)).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for the next signal of the set. Several that arrive before this is polled may count as
    /// one. Cancel safe.
    pub async fn next(&mut self) {
        let signals = &mut self.0;
        poll_fn(|context| {
            let received = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
            if received { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn every_signal_of_the_set_is_received() {
        let mut signals = Signals::catch(&[SignalKind::user_defined1(), SignalKind::user_defined2()]).unwrap();
        for signal in [Signal::USR2, Signal::USR1, Signal::USR2] {
            kill_process(getpid(), signal).unwrap();
            signals.next().await;
        }
    }
}
