//! Finds the mistakes that the schema lets pass, and that a run or a cluster would reject on any machine.

use std::time::SystemTime;

use overlay_api::build::{self, names};
use overlay_api::resource::OverlayNode;
use overlay_api::trust::{ClientToken, Lifetime, TokenRoot, TrustError};

use super::plan::{self, PlanError};

/// Why the manifests are invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum DryRunError {
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error("cannot create a key for trial tokens: {0}")]
    Key(#[source] TrustError),
    #[error("OverlayNode {node}: {problem}")]
    Client { node: String, problem: String },
}

pub(super) fn check(nodes: &[OverlayNode], trust_domain: &str) -> Result<(), DryRunError> {
    let root = TokenRoot::generate().map_err(DryRunError::Key)?;
    for node in nodes {
        let identity = plan::identity(node, trust_domain)?;
        plan::applications(node, &identity)?;

        // Only a signed token shows whether a client's permissions fit into it.
        let invalid = |problem: String| DryRunError::Client { node: names::mesh_id(node), problem };
        let mut clients = build::clients(node, &identity).map_err(|error| invalid(error.to_string()))?;
        for user in build::sidecar_users(node).filter(|user| user.namespace() != names::namespace(node)) {
            clients.push(user.client(&identity).map_err(|error| invalid(error.to_string()))?);
        }
        for client in clients {
            let tenants = &node.spec.auth.tenants;
            let minted =
                ClientToken::mint(&root, &identity, tenants, &client.client, Lifetime::DEFAULT, SystemTime::now());
            minted.map_err(|error| invalid(error.to_string()))?;
        }
    }
    Ok(())
}
