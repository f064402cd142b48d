//! Tells the drivers of one process when a program has accepted a version from another driver.
//!
//! For example, a program refuses a configuration because a certificate in another folder is still missing. Once it
//! accepts that folder, the configuration deserves another attempt. A driver's own acceptances don't wake it.

use std::future::pending;

use tokio::sync::watch;

/// One driver's end of the channel. Each clone is the end of another driver.
#[derive(Clone, Debug)]
pub(super) struct Acceptances {
    sender: watch::Sender<()>,
    receiver: watch::Receiver<()>,
}

impl Acceptances {
    pub(super) fn new() -> Self {
        let (sender, receiver) = watch::channel(());
        Self { sender, receiver }
    }

    /// Wakes the other drivers. All drivers run in one task, so no other announcement can come between these steps.
    pub(super) fn announce(&mut self) {
        // Another driver's announcement may have come while this driver was busy, and must still wake it.
        let has_unseen = matches!(self.receiver.has_changed(), Ok(true));
        self.sender.send_replace(());
        if !has_unseen {
            self.receiver.mark_unchanged();
        }
    }

    /// Waits until another driver has announced an acceptance since the last such wait. Cancel safe.
    pub(super) async fn of_other_driver(&mut self) {
        // This never fails, since `self` holds a sender.
        if self.receiver.changed().await.is_err() {
            pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn wakes(driver: &mut Acceptances) -> bool {
        driver.of_other_driver().now_or_never().is_some()
    }

    #[test]
    fn an_acceptance_wakes_only_the_other_drivers_and_only_once() {
        let mut first = Acceptances::new();
        let mut second = first.clone();
        first.announce();
        assert!(!wakes(&mut first));
        assert!(wakes(&mut second));
        assert!(!wakes(&mut second));
    }

    #[test]
    fn a_busy_driver_misses_no_acceptance_by_announcing_its_own() {
        let mut first = Acceptances::new();
        let mut busy = first.clone();
        first.announce();
        busy.announce();
        assert!(wakes(&mut busy));
        assert!(wakes(&mut first));
    }
}
