//! A watch that goes on after errors, with growing pauses.
//!
//! kube's `watcher` first lists the objects: it yields `Init`, one `InitApply` for each object, and `InitDone`. Then it
//! yields their changes. After an error, it retries as soon as it is polled again. So this module pauses by delaying
//! the next poll. The errors still reach the caller.

use std::fmt::Debug;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use kube::runtime::watcher::Error::{InitialListFailed, NoResourceVersion, WatchFailed, WatchStartFailed};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Resource};
use overlay_transport::system::backoff::doubled;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

/// Delay before the first retry. Delays have no jitter: there are only a few watches, of one operator.
const FIRST_RETRY: Duration = Duration::from_millis(500);
/// Longest delay between retries: how long the operator may take to notice that the API server is back.
pub(crate) const LONGEST_RETRY: Duration = Duration::from_secs(10);
/// A watch that has not failed for this long starts again with [`FIRST_RETRY`].
const RESET_AFTER: Duration = Duration::from_secs(60);
/// A watch lists again after this many failed starts in a row. A short outage of the API server then costs no list.
const MAX_FAILED_STARTS: u32 = 6;
/// The API server ends a watch after this time, and kube resumes it. kube also resumes one that is silent for 5 s longer.
///
/// That is how a dead connection is noticed. TCP keepalive would only test the way to a proxy or a load balancer.
const WATCH_SECONDS: u32 = 30;
const _: () = assert!(WATCH_SECONDS + 5 < 60, "the operator must notice a dead connection within a minute");

/// Watches the objects that `config` selects. The stream never ends.
pub(crate) fn watch<K>(
    api: Api<K>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send + use<K>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let config = config.timeout(WATCH_SECONDS);
    // kube's watcher skips an event that it cannot parse, and the cache would lack that change for good. So the watcher
    // is dropped after such an error, and a new watcher lists everything again.
    // The same holds for a watch that keeps failing to start. It would resume without any event, so only a list can
    // tell the caller whether its objects are current.
    // `last_watcher` is None at the start, and after such an error.
    let events = stream::unfold((None, 0, api, config), |(last_watcher, failed_starts, api, config)| async move {
        let mut events: BoxStream<'static, _> =
            last_watcher.unwrap_or_else(|| watcher(api.clone(), config.clone()).boxed());
        let event = events.next().await?;
        let failed_starts = if matches!(event, Err(WatchStartFailed(_))) { failed_starts + 1 } else { 0 };
        let is_intact =
            failed_starts < MAX_FAILED_STARTS && !matches!(event, Err(WatchFailed(kube::Error::SerdeError(_))));
        Some((event, (is_intact.then_some(events), failed_starts, api, config)))
    });
    with_pauses(events.boxed())
}

/// Whether `error` leaves the watched objects unknown until the next `InitDone`.
pub(crate) fn is_failed_list(error: &watcher::Error) -> bool {
    matches!(error, InitialListFailed(_) | NoResourceVersion)
}

/// Passes all events on, and pauses after each error. The pause doubles with each failure in a row.
///
/// kube's own backoff would never grow: every event resets it, and even a list that fails begins with `Init`.
fn with_pauses<K: Send>(
    events: BoxStream<'static, watcher::Result<Event<K>>>,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send {
    stream::unfold((events, 0, Instant::now()), |(mut events, mut failures, mut retry_at)| async move {
        if Instant::now() < retry_at {
            sleep_until(retry_at).await;
        }
        let event = events.next().await?;
        match &event {
            // An unfinished list is no success yet: it may still fail, and the pause must then grow.
            Ok(Event::Init | Event::InitApply(_)) => {}
            // A complete list or a change shows that the watch works.
            Ok(_) => failures = 0,
            Err(_) => {
                // A watch that resumes needs no new list, and yields nothing while no object changes. So a long time
                // since the last retry counts as a success too.
                if retry_at.elapsed() >= RESET_AFTER {
                    failures = 0;
                }
                retry_at = Instant::now() + doubled(FIRST_RETRY, failures, LONGEST_RETRY);
                failures = failures.saturating_add(1);
            }
        }
        Some((event, (events, failures, retry_at)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_double_until_a_list_is_complete() {
        let failed_lists = (0..7).flat_map(|_| [Ok(Event::<()>::Init), Err(NoResourceVersion)]);
        let events =
            failed_lists.chain([Ok(Event::Init), Ok(Event::InitDone), Err(NoResourceVersion), Ok(Event::Init)]);
        let times: Vec<_> = with_pauses(stream::iter(events).boxed()).map(|_| Instant::now()).collect().await;
        let pauses = times.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).filter(|pause| *pause > 0);
        assert_eq!(pauses.collect::<Vec<_>>(), [500, 1_000, 2_000, 4_000, 8_000, 10_000, 10_000, 500]);
    }
}
