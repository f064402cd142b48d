//! A Secret of an OverlayNode.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;

use super::labels::metadata;
use crate::resource::OverlayNode;

pub(super) fn secret<'a>(
    node: &OverlayNode,
    name: String,
    kind: &str,
    data: impl IntoIterator<Item = (&'a str, &'a Vec<u8>)>,
) -> Secret {
    Secret {
        metadata: metadata(node, name),
        type_: Some(kind.to_owned()),
        data: Some(data.into_iter().map(|(key, bytes)| (key.to_owned(), ByteString(bytes.clone()))).collect()),
        ..Default::default()
    }
}
