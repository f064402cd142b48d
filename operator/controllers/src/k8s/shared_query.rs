//! A query whose answer concurrent callers share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tokio::time::Instant;

/// What all callers of one run get.
pub(crate) type Answer<T> = Result<Arc<T>, Arc<kube::Error>>;

type Run<T> = Shared<BoxFuture<'static, (Answer<T>, Instant)>>;

/// Runs a query at most once at a time, and keeps its last answer. A failure is an answer too.
///
/// The callers drive the run. If all give up, the next caller goes on with it.
pub(crate) struct SharedQuery<T>(Mutex<Option<Run<T>>>);

impl<T> Default for SharedQuery<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Send + Sync + 'static> SharedQuery<T> {
    /// The answer of the run that is under way, or that has ended within `max_age`. Otherwise, runs `query`.
    pub(crate) async fn get(
        &self,
        max_age: Duration,
        query: impl Future<Output = kube::Result<T>> + Send + 'static,
    ) -> Answer<T> {
        let (answer, _) = self.current_run(max_age, query.boxed()).await;
        answer
    }

    fn current_run(&self, max_age: Duration, query: BoxFuture<'static, kube::Result<T>>) -> Run<T> {
        let mut last = self.lock();
        if let Some(run) = &*last
            && run.peek().is_none_or(|(_, ended)| ended.elapsed() <= max_age)
        {
            return run.clone();
        }
        let run = query.map(|result| (result.map(Arc::new).map_err(Arc::new), Instant::now()));
        last.insert(run.boxed().shared()).clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Run<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_run_until_its_answer_is_too_old() {
        const MAX_AGE: Duration = Duration::from_secs(1);
        let shared = SharedQuery::default();
        let get = async |number: u32| *shared.get(MAX_AGE, sleep(5 * MAX_AGE).map(move |()| Ok(number))).await.unwrap();
        assert_eq!(join_all((1..=16).map(&get)).await, [1; 16]);
        assert_eq!(get(2).await, 1, "the age counts from the answer");
        advance(2 * MAX_AGE).await;
        assert_eq!(get(3).await, 3);
    }
}
