//! A read with `Prefer: wait=SECONDS` (RFC 7240, 4.3), which waits until it would get another answer.

use std::future::pending;
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, header};
use headers::{ETag, HeaderMapExt, IfNoneMatch};
use overlay_client::{Topic, TopicFilter, Value, ValueError, ValueState, Values};
use overlay_process::budget::Shed;
use tokio::time::{sleep, timeout};

use super::etag;
use crate::problem::Problem;
use crate::{Sidecar, memory};

/// The longest time for which a request waits for a change.
const MAX_WAIT: Duration = Duration::from_secs(3_600);

pub(super) type Lookup = Result<(Option<Value>, ValueState), ValueError>;

/// What an application learns from an answer. A new version or lifetime of the same content is no news.
#[derive(PartialEq, Eq)]
enum Gist {
    /// The tag is None if the key is absent.
    Known {
        etag: Option<String>,
        is_current: bool,
    },
    Unknown,
    Failed,
}

impl Gist {
    fn of(lookup: &Lookup) -> Self {
        match lookup {
            Ok((value, state)) => Self::Known {
                etag: value.as_ref().map(|value| etag(value.entry())),
                is_current: state.doubt().is_none(),
            },
            Err(ValueError::Unknown(_)) => Self::Unknown,
            Err(_) => Self::Failed,
        }
    }
}

/// What follows `Prefer: wait=`. Open Policy Agent sends it as a parameter of another preference.
fn wait_text(headers: &HeaderMap) -> Option<&str> {
    let lines = headers.get_all("prefer").iter().filter_map(|line| line.to_str().ok());
    let mut preferences = lines.flat_map(|line| line.split([',', ';'])).filter_map(|it| it.split_once('='));
    let (_, seconds) = preferences.find(|(name, _)| name.trim().eq_ignore_ascii_case("wait"))?;
    Some(seconds.trim().trim_matches('"'))
}

/// The time in `Prefer: wait=SECONDS`.
pub(super) fn wait(headers: &HeaderMap) -> Option<Duration> {
    Some(Duration::from_secs(wait_text(headers)?.parse().ok()?).min(MAX_WAIT))
}

/// Why a request that was meant to wait does not, so that its loop would spin.
pub(super) fn warning(headers: &HeaderMap) -> Option<&'static str> {
    wait_text(headers)?;
    if wait(headers).is_none() {
        return Some("the request did not wait: wait= takes whole seconds without a unit, such as wait=60");
    }
    let tags = headers.get(header::IF_NONE_MATCH)?.as_bytes();
    let lacks_quotes = !tags.is_empty() && tags != b"*" && !tags.contains(&b'"');
    lacks_quotes.then_some("the request did not wait: If-None-Match takes the ETag with its quotes")
}

/// A client waits while it would get 304, or for a first value if it has none.
pub(super) fn is_worth_waiting(lookup: &Lookup, headers: &HeaderMap) -> bool {
    match lookup {
        Ok((Some(value), _)) => {
            let tags = headers.typed_get::<IfNoneMatch>().zip(etag(value.entry()).parse::<ETag>().ok());
            tags.is_some_and(|(known, tag)| !known.precondition_passes(&tag))
        }
        // Open Policy Agent sends the header without a tag until it has a bundle.
        Ok((None, _)) => headers.get(header::IF_NONE_MATCH).is_none_or(|tags| tags.is_empty()),
        Err(error) => matches!(error, ValueError::Unknown(_)),
    }
}

/// Returns the first answer that differs from `first`, or the last one when `wait` is over or the sidecar stops.
pub(super) async fn await_news(
    sidecar: &Sidecar,
    values: &Values,
    key: &Topic,
    first: Lookup,
    wait: Duration,
) -> Result<Lookup, Problem> {
    let permit = sidecar.subscriptions.evict_and_admit([&TopicFilter::from(key)])?;
    let known = Gist::of(&first);
    let time_left = lifetime(&first);
    // The copy may replace this value, and then only the poll would hold it.
    drop(first);
    let news = timeout(wait, memory::counted(&permit.own_memory, next_answer(values, key, known, time_left)));
    let news = Box::pin(sidecar.subscriptions.stopping.run_until_cancelled(news));
    match sidecar.budget.run_sheddable(&permit.own_memory, news).await {
        Ok(Some(Ok(news))) => Ok(news),
        Ok(Some(Err(_)) | None) => Ok(Box::pin(values.get(key)).await),
        Err(Shed) => Err(memory::used_up(&sidecar.budget)),
    }
}

async fn next_answer(values: &Values, key: &Topic, known: Gist, mut time_left: Option<Duration>) -> Lookup {
    // Without the boxes, each waiting poll would keep the memory of these large futures.
    let mut watch = Box::pin(values.watch(vec![key.into()])).await?;
    loop {
        tokio::select! {
            skipped = watch.skip_changes() => skipped?,
            // While the mesh is away, no daemon says that the value has expired.
            () = async { if let Some(time) = time_left { sleep(time).await } else { pending().await } } => {}
        }
        let lookup = Box::pin(values.get(key)).await;
        if Gist::of(&lookup) != known {
            return lookup;
        }
        time_left = lifetime(&lookup);
    }
}

/// How long the value has yet to live, if that is known and not over.
fn lifetime(lookup: &Lookup) -> Option<Duration> {
    let (value, _) = lookup.as_ref().ok()?;
    let time_left = value.as_ref()?.expires()?.duration_since(SystemTime::now()).ok()?;
    Some(time_left.min(MAX_WAIT))
}
