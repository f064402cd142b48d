//! Requests that the user's permissions may not allow.

use std::fmt::Debug;
use std::time::Duration;

use hyper::Request;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};
use serde::de::DeserializeOwned;

const TIMEOUT: Duration = Duration::from_secs(30);
const PAGE: u32 = 200;
/// A longer list is an error.
const MAX_OBJECTS: usize = 50_000;

/// Why a fact is not known.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Unknown {
    #[error("your permissions do not allow it")]
    Forbidden,
    #[error("the API server does not have it")]
    NotFound,
    #[error("{0}")]
    Failed(String),
}

pub(super) type Known<T> = Result<T, Unknown>;

impl From<kube::Error> for Unknown {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if status.code == 403 => Self::Forbidden,
            kube::Error::Api(status) if status.code == 404 => Self::NotFound,
            kube::Error::Api(status) => Self::Failed(status.message.clone()),
            other => Self::Failed(other.to_string()),
        }
    }
}

pub(super) async fn send<T>(request: impl Future<Output = kube::Result<T>>) -> Known<T> {
    let late = |_| Unknown::Failed(format!("no answer within {TIMEOUT:?}"));
    Ok(tokio::time::timeout(TIMEOUT, request).await.map_err(late)??)
}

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

/// What `keep` takes from each object with these labels. A kind that the cluster lacks has no objects.
pub(super) async fn list<K, T>(api: Api<K>, labels: &str, keep: impl Fn(K) -> Option<T>) -> Known<Vec<T>>
where
    K: Clone + DeserializeOwned + Debug,
{
    let mut params = ListParams::default().labels(labels).limit(PAGE);
    let mut all = Vec::new();
    while all.len() < MAX_OBJECTS {
        let page = match send(api.list(&params)).await {
            Err(Unknown::NotFound) => return Ok(all),
            page => page?,
        };
        all.extend(page.items.into_iter().filter_map(&keep));
        let Some(token) = page.metadata.continue_.filter(|token| !token.is_empty()) else { return Ok(all) };
        params = params.continue_token(&token);
    }
    Err(Unknown::Failed(format!("there are more than {MAX_OBJECTS}: use --namespace")))
}
