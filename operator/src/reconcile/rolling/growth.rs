//! Names the daemons that scaling adds as newcomers, until they have been ready. A newcomer accepts nothing before the
//! running mesh has met it, so the others stay current however long its pod is pending.
//!
//! The StatefulSet has the lowest ordinal of a newcomer in an annotation, which changes together with its replicas.

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use overlay_core::config::PeersConfig;

use super::restart::replicas;
use super::survey;
use super::upgrade::image_of;
use crate::api::OverlayNode;
use crate::build::names;
use crate::reconcile::dereference::Reader;
use crate::reconcile::problem::Problem;

const FIRST_NEWCOMER: &str = "overlay.rustyonions.io/first-newcomer";
/// Earlier daemons reject a peers file that names newcomers.
const FIRST_VERSION: (u32, u32) = (0, 4);
/// In a larger mesh, the names of the newcomers might not fit into the ConfigMap with all peers files.
const MAX_REPLICAS: usize = 256;
/// Bytes of a response that are read, ten times what a daemon sends.
const MAX_RESPONSE: usize = 16 * 1024;

/// The lowest ordinal of a newcomer, if the mesh has any. Its pods are about to run `image`.
///
/// # Errors
/// The pods cannot be listed.
pub(in crate::reconcile) async fn first_newcomer(
    reader: &Reader,
    node: &OverlayNode,
    set: Option<&StatefulSet>,
    image: &str,
) -> Result<Option<usize>, Problem> {
    // Nothing is known of the version in another image.
    let Some(set) = set.filter(|set| image_of(set).is_some_and(|running| running == image)) else { return Ok(None) };
    let namespace = names::namespace(node);
    let name = names::name(node);
    let target = names::replicas(node) as usize;
    let stored = set.annotations().get(FIRST_NEWCOMER).and_then(|text| text.parse().ok());
    if target > MAX_REPLICAS || stored.is_none() && replicas(set) >= target {
        return Ok(None);
    }
    let pods = reader.pods(namespace, name).await.map_err(|e| Problem::request_failed("StatefulSet", name, &e))?;
    let Some(first) = stored else {
        let asked: Vec<_> = pods.iter().collect();
        let answers = survey::query(&asked, "/readyz", MAX_RESPONSE, |_, _, body| Some(knows_newcomers(body))).await;
        let answers: Vec<bool> = answers.into_values().flatten().collect();
        let is_rolled_out = set.status.as_ref().is_some_and(|it| it.current_revision == it.update_revision);
        // Without a daemon that runs, there is no reader to spare, and nobody to meet the newcomers.
        let may_name = is_rolled_out && !answers.is_empty() && answers.iter().all(|knows| *knows);
        return Ok(may_name.then(|| replicas(set)));
    };
    let ready: BTreeSet<String> = pods.iter().filter(|pod| survey::is_ready(pod)).map(ResourceExt::name_any).collect();
    Ok((first..target).find(|ordinal| !ready.contains(&format!("{name}-{ordinal}"))))
}

/// Whether the daemon that gave this answer to `/readyz` reads the field `newcomers`.
fn knows_newcomers(readyz: &str) -> bool {
    let version = || {
        let answer: serde_json::Value = serde_json::from_str(readyz).ok()?;
        let mut numbers = answer.get("version")?.as_str()?.split('.');
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    };
    version() >= Some(FIRST_VERSION)
}

/// Names the daemons from the ordinal `first` on as newcomers. `files` are those of all daemons, by ordinal.
pub(in crate::reconcile) fn name_newcomers(files: &mut [PeersConfig], first: Option<usize>) {
    let added = first.and_then(|first| files.get(first..)).unwrap_or_default();
    let newcomers: BTreeSet<String> = added.iter().map(|file| file.name.clone()).collect();
    for file in files {
        let names = std::iter::once(&file.name).chain(file.peers.iter().map(|peer| &peer.name));
        file.newcomers = names.filter(|name| newcomers.contains(*name)).cloned().collect();
    }
}

/// Keeps `first` for the next reconciliation.
pub(in crate::reconcile) fn annotate(set: &mut StatefulSet, first: Option<usize>) {
    if let Some(first) = first {
        set.annotations_mut().insert(FIRST_NEWCOMER.to_owned(), first.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_know_newcomers_from_version_0_4_on() {
        for (version, knows) in [("0.3.0", false), ("0.4.0-rc.1", true), ("0.10.2", true), ("1.0.0", true)] {
            assert_eq!(knows_newcomers(&format!(r#"{{"version": "{version}"}}"#)), knows, "{version}");
        }
        assert!(!knows_newcomers(r#"{"ready": true}"#) && !knows_newcomers("ok"));
    }

    #[test]
    fn each_file_names_the_newcomers_among_its_daemon_and_its_peers() {
        let spec = serde_json::from_str(r#"{"replicas": 5, "gossip": {"fanout": 2}}"#).unwrap();
        let node = OverlayNode::new("mesh", spec);
        let id: overlay_core::identity::SpiffeId = "spiffe://e/ns/a/overlaynode/mesh".parse().unwrap();
        let mut files = crate::build::peers_configs(&node, &id, |_| id.clone(), |_| "a:1".to_owned());
        name_newcomers(&mut files, Some(3));
        let named: Vec<String> = files.iter().map(|file| file.newcomers.join(" ")).collect();
        assert_eq!(named, ["mesh-4", "mesh-3 mesh-4", "mesh-3", "mesh-3", "mesh-4"]);
    }
}
