//! Sends the requests of `overlay-operator check` to the API server.

use std::fmt::Debug;
use std::time::Duration;

use hyper::Request;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Client, Resource};
use overlay_api::k8s::client_error::{PROXY_HINT, WEB_PAGE, describe};
use overlay_api::k8s::paging::Pages;
use overlay_api::k8s::read;
use serde::de::DeserializeOwned;

/// The timeout of one request. Each page of a list is a request of its own.
const TIMEOUT: Duration = Duration::from_secs(30);
const PAGE_SIZE: u32 = 200;
/// `list` fails if it has kept this many objects and more pages remain.
const MAX_OBJECTS: usize = 50_000;

/// Why a fact is not known.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Unknown {
    #[error("your permissions do not allow it")]
    Forbidden,
    #[error("the API server does not have it")]
    NotFound,
    #[error("{0}")]
    Unauthorized(String),
    #[error("{0}")]
    Failed(String),
}

/// A fact, or the reason why it could not be read.
pub(super) type Known<T> = Result<T, Unknown>;

impl From<kube::Error> for Unknown {
    fn from(error: kube::Error) -> Self {
        match &error {
            kube::Error::Api(status) if status.code == 401 => Self::Unauthorized(describe(&error)),
            kube::Error::Api(status) if status.code == 403 => Self::Forbidden,
            kube::Error::Api(status) if status.code == 404 => Self::NotFound,
            _ => Self::Failed(describe(&error)),
        }
    }
}

/// Awaits a request, with a timeout.
pub(super) async fn send<T>(request: impl Future<Output = kube::Result<T>>) -> Known<T> {
    let timed_out = |_| Unknown::Failed(format!("no answer within {TIMEOUT:?}"));
    Ok(tokio::time::timeout(TIMEOUT, request).await.map_err(timed_out)??)
}

/// Reads one object. The error is `NotFound` only if the API server itself says so.
pub(super) async fn object<K: Resource + Clone + DeserializeOwned + Debug>(api: &Api<K>, name: &str) -> Known<K> {
    match send(read::get(api, name)).await {
        Err(Unknown::NotFound) => Err(Unknown::Failed(format!("404 Not Found: {PROXY_HINT}"))),
        other => other?.ok_or(Unknown::NotFound),
    }
}

/// Asks for the API server's version. Everybody may read that, so an error page means that a proxy bars the way.
pub(super) async fn server_version(client: &Client) -> Known<String> {
    let answer = send(async { Ok(client.apiserver_version().await) }).await?;
    match answer {
        Err(kube::Error::Api(status)) if status.reason == WEB_PAGE => Err(Unknown::Failed(status.message)),
        Ok(info) if info.git_version.is_empty() => Err(read::empty_response().into()),
        other => Ok(other?.git_version),
    }
}

/// Builds a GET request for a path of the API server.
pub(super) fn get(path: &str) -> Known<Request<Vec<u8>>> {
    Request::get(path).body(Vec::new()).map_err(|error| Unknown::Failed(error.to_string()))
}

/// The objects of a kind as JSON, in one namespace or in all.
pub(super) fn untyped(client: &Client, namespace: Option<&str>, kind: &GroupVersionKind) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk(kind);
    match namespace {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    }
}

/// Lists the objects that match the label selector `labels`, and collects the results of `keep`.
///
/// Whole objects may not fit into memory. So `keep` reduces each object to what the caller needs, or drops it with
/// None, before the next page is read.
pub(super) async fn list<K, T>(api: Api<K>, labels: &str, keep: impl Fn(K) -> Option<T>) -> Known<Vec<T>>
where
    K: Clone + DeserializeOwned + Debug,
{
    let mut pages = Pages::new(api, ListParams::default().labels(labels).limit(PAGE_SIZE));
    let mut kept = Vec::new();
    while kept.len() < MAX_OBJECTS {
        match send(pages.next_page()).await {
            Ok(Some(objects)) => kept.extend(objects.into_iter().filter_map(&keep)),
            // A 404 means that the cluster lacks this kind, and so has no objects of it.
            Ok(None) | Err(Unknown::NotFound) => return Ok(kept),
            Err(unknown) => return Err(unknown),
        }
        if pages.is_finished() {
            return Ok(kept);
        }
    }
    Err(Unknown::Failed(format!("there are more than {MAX_OBJECTS}: use --namespace")))
}
