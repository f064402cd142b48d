//! Which image a daemon runs, and when the kubelet pulls it.

use crate::resource::{OverlayNode, PullPolicy};

/// The daemon's image: `spec.image`, completed from the operator's `default` image.
///
/// If `spec.image` sets a repository but neither tag nor digest, the default's tag applies, or this
/// version's if the default has only a digest. The default's digest never applies: it identifies an
/// image of another repository.
#[must_use]
pub fn image(node: &OverlayNode, default: &str) -> String {
    let (default_repository, default_tag, default_digest) = split(default);
    let spec = node.spec.image.clone().unwrap_or_default();
    let repository = spec.repository.as_deref().unwrap_or(default_repository);
    let this_version = default_digest.is_some().then_some(env!("CARGO_PKG_VERSION"));
    let inherited_tag = match (&spec.digest, &spec.repository) {
        (Some(_), _) => None,
        (None, None) => default_tag,
        (None, Some(_)) => default_tag.or(this_version),
    };
    let tag = spec.tag.as_deref().or(inherited_tag);
    let digest = match (&spec.digest, &spec.tag, &spec.repository) {
        (Some(digest), ..) => Some(digest.as_str()),
        (None, None, None) => default_digest,
        _ => None,
    };
    let mut image = repository.to_owned();
    for (separator, part) in [(':', tag), ('@', digest)] {
        if let Some(part) = part {
            image.push(separator);
            image.push_str(part);
        }
    }
    image
}

/// Splits an image's name into repository, tag and digest.
fn split(image: &str) -> (&str, Option<&str>, Option<&str>) {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    // A colon before a slash belongs to the registry's port.
    match name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
        Some((repository, tag)) => (repository, Some(tag), digest),
        None => (name, None, digest),
    }
}

/// When the kubelet pulls the daemon's image: `spec.image.pullPolicy`, or else the operator's `default`.
#[must_use]
pub fn pull_policy(node: &OverlayNode, default: Option<PullPolicy>) -> Option<PullPolicy> {
    node.spec.image.as_ref().and_then(|image| image.pull_policy).or(default)
}
