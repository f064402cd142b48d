//! Reads one object, and tells an absent object from one that is unknown.
//!
//! kube takes any 404 for an absent object, and `{}` for an empty one. But a proxy may have sent either.

use std::fmt::Debug;

use kube::core::Status;
use kube::{Api, Resource};
use serde::de::DeserializeOwned;

use super::client_error::PROXY_HINT;

/// Reads the object `name`. None only if the API server says that it does not exist.
pub async fn get<K>(api: &Api<K>, name: &str) -> kube::Result<Option<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug,
{
    found(api.get(name).await)
}

/// As [`get`], for the response to any request that returns one object.
pub fn found<K: Resource>(response: kube::Result<K>) -> kube::Result<Option<K>> {
    match response {
        Ok(object) if object.meta().name.is_some() => Ok(Some(object)),
        Ok(_) => Err(empty_response()),
        Err(kube::Error::Api(status)) if status.reason == "NotFound" => Ok(None),
        Err(error) => Err(error),
    }
}

/// The error for a success that lacks a field which the API server always sends.
pub fn empty_response() -> kube::Error {
    let message = format!("the response lacks the requested object: {PROXY_HINT}");
    kube::Error::Api(Status::failure(&message, "BadGateway").with_code(502).boxed())
}
