//! Questions about a namespace that the controllers and the commands must answer alike.

use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client};

/// Whether `name` is gone, or is being deleted.
pub(crate) async fn is_deleted(client: &Client, name: &str) -> kube::Result<bool> {
    let found = Api::<Namespace>::all(client.clone()).get_metadata_opt(name).await?;
    Ok(found.is_none_or(|namespace| namespace.metadata.deletion_timestamp.is_some()))
}

/// Validates the name of a namespace on a command line.
pub(crate) fn parse(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=63).contains(&text.len()) && text.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    is_valid.then(|| text.to_owned()).ok_or("must be 1 to 63 lowercase letters, digits and '-'")
}
