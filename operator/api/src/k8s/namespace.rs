//! Checks whether a namespace is deleted, and whether a name is valid for one.

use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client};

/// Whether the namespace `name` is gone, or is being deleted.
///
/// Requests are expected to fail in such a namespace: Kubernetes creates nothing there, and deletes the operator's Role
/// with it. The controllers and the command `check` share this function, so that they agree on what counts as deleted.
pub async fn is_deleted(client: &Client, name: &str) -> kube::Result<bool> {
    let found = super::read::found(Api::<Namespace>::all(client.clone()).get_metadata(name).await)?;
    Ok(found.is_none_or(|namespace| namespace.metadata.deletion_timestamp.is_some()))
}

/// Validates the name of a namespace on a command line, as clap's `value_parser`. Checks only the length and the
/// characters, so a name that Kubernetes forbids for its leading or trailing `-` passes.
pub fn parse(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=63).contains(&text.len()) && text.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    is_valid.then(|| text.to_owned()).ok_or("must be 1 to 63 lowercase letters, digits and '-'")
}
