//! Turns a spec into the configuration of its daemons, and checks that they will accept it.
//!
//! The API server has checked the spec already, but perhaps with an older CRD. Without this check,
//! pods would restart with a configuration that they reject.

use overlay_api::build::{self, Layout, names};
use overlay_api::resource::{OverlayNode, TlsSource};
use overlay_protocol::config::{self, DaemonConfig, PeersConfig};
use overlay_protocol::identity::SpiffeId;

use super::dereferenced::Dereferenced;
use super::trust::tls_source::uses_pod_identities;
use crate::problem::Problem;

/// The configuration of an OverlayNode's daemons, which they accept.
pub(super) struct ValidatedNode {
    /// The OverlayNode's identity.
    pub identity: SpiffeId,
    /// The daemons' common configuration.
    pub config: DaemonConfig,
    /// The peers of each daemon, by ordinal.
    pub peers: Vec<PeersConfig>,
}

/// Validates the spec of `mesh`, and builds the daemons' configuration.
///
/// # Errors
/// Daemons would reject the configuration.
pub(super) fn validate(mesh: &Dereferenced<'_>, trust_domain: &str) -> Result<ValidatedNode, Problem> {
    // The spec can't tell which identity to expect of a peer. After a switch from one shared certificate to a
    // certificate for each pod, old pods present the mesh's shared identity until they are replaced. Peers that expect
    // a pod's own identity would reject them, while peers that expect the shared identity accept both kinds. The
    // StatefulSet shows whether that rolling update is over. During a later rolling update, the peers files in the
    // ConfigMap show that the switch was completed before.
    let set = mesh.stateful_set();
    let pod_identities = uses_pod_identities(mesh.certificate_mode(), set, mesh.existing.config_map.as_deref());
    let mut valid = configure(mesh.node, trust_domain, mesh.tls_source, pod_identities, mesh.first_newcomer)?;
    for file in &mut valid.peers {
        file.exclude_own_zone = mesh.has_zone_rule;
    }
    Ok(valid)
}

/// Builds and checks the configuration of `node`. `pod_identities` says whether peers are configured with the
/// identities of their pods, rather than with the OverlayNode's.
fn configure(
    node: &OverlayNode,
    trust_domain: &str,
    tls_source: TlsSource,
    pod_identities: bool,
    first_newcomer: Option<u32>,
) -> Result<ValidatedNode, Problem> {
    check_sidecar_resources(node)?;
    let identity = names::identity(node, trust_domain).map_err(|e| Problem::invalid_spec(&e))?;
    let mut config = build::daemon_config(node, &Layout::pod(node, tls_source));
    config.overlay.clients = Some(build::accepted_clients(node, &identity).map_err(|e| Problem::invalid_spec(&e))?);
    config.applications = build::applications(node, &identity).map_err(|e| Problem::invalid_spec(&e))?;

    let identities = (0..names::replicas(node)).map(|ordinal| match pod_identities {
        true => identity.pod(&names::daemon(node, ordinal)),
        false => Ok(identity.clone()),
    });
    let identities: Vec<SpiffeId> = identities.collect::<Result<_, _>>().map_err(|e| Problem::invalid_spec(&e))?;
    // `peers_configs` asks only for ordinals below the number of replicas, so the fallback is never used.
    let identity_of = |ordinal: u32| identities.get(ordinal as usize).unwrap_or(&identity).clone();
    let address_of = |ordinal| names::pod_address(node, ordinal);
    let peers = build::peers_configs(node, first_newcomer, &identity, identity_of, address_of);
    check(&config, &peers)?;
    Ok(ValidatedNode { identity, config, peers })
}

/// Refuses invalid resource names in `spec.sidecar.resources`. These names become keys in the status, and the API
/// server refuses the whole status if a key is too long or unprintable.
fn check_sidecar_resources(node: &OverlayNode) -> Result<(), Problem> {
    // A domain, a slash and a name.
    const MAX_NAME: usize = 253 + 1 + 63;
    let resources = node.spec.sidecar.iter().flat_map(|sidecar| &sidecar.resources);
    let mut names = resources.flat_map(|resources| resources.limits.keys().chain(resources.requests.keys()));
    if names.all(|name| name.len() <= MAX_NAME && name.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Ok(());
    }
    Err(Problem::invalid_spec(
        &"spec.sidecar.resources: a key is no name of a resource: write cpu or memory, for example",
    ))
}

/// Parses the files as a daemon does.
fn check(config: &DaemonConfig, peers: &[PeersConfig]) -> Result<(), Problem> {
    let join = |errors: Vec<config::ConfigError>| {
        Problem::invalid_spec(&errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    };
    config::parse_daemon(&config.to_toml().map_err(|e| Problem::invalid_spec(&e))?).map_err(join)?;
    // The peers files differ only in which replicas they name, so one is enough.
    if let Some(first) = peers.first() {
        config::parse_peers_for(&first.to_toml().map_err(|e| Problem::invalid_spec(&e))?, Some(config))
            .map_err(join)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use overlay_api::reason::Reason;
    use serde_json::json;

    use super::*;

    /// The CRD's schema accepts some addresses that daemons reject.
    #[test]
    fn a_configuration_that_daemons_reject_is_invalid() {
        for (address, rejected) in [("[::1]:9500", false), ("[::1::2]:9500", true)] {
            let node: OverlayNode = serde_json::from_value(json!({
                "apiVersion": "overlay.rustyonions.io/v1alpha1",
                "kind": "OverlayNode",
                "metadata": { "name": "mesh", "namespace": "a" },
                "spec": { "replicas": 2, "peers": { "static": [{ "name": "far", "address": address }] } },
            }))
            .unwrap();
            let problem = configure(&node, "overlay.local", TlsSource::SelfManaged, false, None).err();
            assert_eq!(problem.as_ref().map(|p| p.reason), rejected.then_some(Reason::InvalidSpec), "{address}");
            assert!(problem.is_none_or(|p| p.message.contains("address")));
        }
    }
}
