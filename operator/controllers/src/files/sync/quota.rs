//! A limit for the whole operator, of which each mesh may use only a share.
//!
//! With a single semaphore, one slow mesh could hold all permits and block the other meshes. With a total of 6 and a
//! share of 2, for example, it leaves 4 to the others.

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};

/// The share of one mesh. While the share or the total is used up, callers wait in the order of their arrival.
pub(super) struct Quota {
    share: Semaphore,
    total: Arc<Semaphore>,
}

/// Units of a [`Quota`], taken from both the share and the total. Dropping the permit returns them.
#[must_use]
pub(crate) struct Permit<'a>(Vec<SemaphorePermit<'a>>);

impl Quota {
    /// Creates the quota of one mesh. All meshes pass the same `total`.
    pub(super) fn new(share: usize, total: &Arc<Semaphore>) -> Self {
        Self { share: Semaphore::new(share), total: Arc::clone(total) }
    }

    /// Waits for `units`, which must not exceed the share. Cancel safe.
    pub(super) async fn acquire(&self, units: u32) -> Permit<'_> {
        // The share comes first, so that one mesh can't fill the queue for the total.
        let of_share = self.share.acquire_many(units).await;
        let of_total = self.total.acquire_many(units).await;
        // Neither semaphore is ever closed, so both results are `Ok`, and the vector gets both permits.
        Permit(of_share.into_iter().chain(of_total).collect())
    }
}

impl Permit<'_> {
    /// Keeps `units`, and returns the rest to both the share and the total.
    pub(super) fn shrink_to(&mut self, units: usize) {
        for permit in &mut self.0 {
            let surplus = permit.num_permits().saturating_sub(units);
            drop(permit.split(surplus));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_mesh_gets_at_most_its_share_and_all_get_at_most_the_total() {
        let total = Arc::new(Semaphore::new(4));
        let [slow, second, third] = [2; 3].map(|share| Quota::new(share, &total));
        let mut held = slow.acquire(2).now_or_never().unwrap();
        let mut queued = slow.acquire(2).boxed();
        assert!((&mut queued).now_or_never().is_none());

        let _rest = second.acquire(2).now_or_never().unwrap();
        assert!(third.acquire(1).now_or_never().is_none());
        held.shrink_to(1);
        assert_eq!(total.available_permits(), 1);
        drop(held);
        assert!(queued.now_or_never().is_some());
    }
}
