//! Names the clients whose Secrets have to be copied again, and the deadline.
//!
//! This goes by the status of each mesh, which names a key only once the Secrets have it. So whoever follows the advice
//! at once copies the new credentials.

use std::time::Duration;

use kube::api::{Api, ListParams};
use overlay_api::build::{CopiedSecrets, names};
use overlay_api::k8s::client_error::describe;
use overlay_api::key_secrets::KeyKind;
use overlay_api::resource::{OverlayNode, TrustStatus};
use tokio::time::{Instant, sleep};

/// How long a command waits for the operator, which alone knows the deadline.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A key that should sign in the end.
pub(super) struct Goal {
    pub(super) kind: KeyKind,
    pub(super) id: String,
    pub(super) change: Change,
}

/// What the command has done with a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    None,
    Rotate,
    DropOld,
    /// All other keys are dropped at once, because one has leaked.
    Revoke,
}

impl Goal {
    /// Whether a mesh's Secrets are worth copying.
    fn is_written(&self, trust: &TrustStatus) -> bool {
        let key = self.kind.status(trust);
        match self.change {
            Change::None | Change::Rotate => key.trusted.contains(&self.id),
            Change::DropOld => key.signing == self.id,
            Change::Revoke => key.trusted == [self.id.as_str()],
        }
    }

    /// Whether the operator has yet to react to the command.
    fn is_pending(&self, trust: &TrustStatus) -> bool {
        match self.change {
            Change::None => false,
            Change::Rotate => !self.is_written(trust) || self.kind.status(trust).until.is_none(),
            Change::DropOld | Change::Revoke => !self.is_written(trust),
        }
    }
}

/// A mesh that has issued credentials with a `lifetime`.
struct Mesh {
    /// NAMESPACE/NAME.
    id: String,
    copied: CopiedSecrets,
    trust: TrustStatus,
}

impl Mesh {
    fn of(node: &OverlayNode) -> Option<Self> {
        let id = names::mesh_id(node);
        Some(Self { id, copied: CopiedSecrets::of(node)?, trust: node.status.as_ref()?.trust.clone()? })
    }

    fn advice(&self, goals: &[Goal]) -> Vec<String> {
        let has_change = |change| goals.iter().any(|goal| goal.change == change);
        let mut lines: Vec<String> = self.copied.warnings(&self.trust).iter().map(ToString::to_string).collect();
        if !goals.iter().all(|goal| goal.is_written(&self.trust)) {
            lines = vec![self.copied.request("once its status.trust shows the change, which is still pending")];
        } else if has_change(Change::Revoke) {
            lines = vec![self.copied.request("at once, since earlier copies may use or trust a leaked key")];
        } else if has_change(Change::DropOld) {
            lines = vec![self.copied.request("at once, unless you have done so in phase Retiring")];
        } else if lines.is_empty() {
            lines = vec![self.copied.request("in each phase of a rotation")];
        }
        lines.iter().map(|line| format!("OverlayNode {}: {line}", self.id)).collect()
    }
}

/// The lines to print. A failure is only a note, because the keys have already changed.
pub(super) async fn advice(api: &Api<OverlayNode>, goals: &[Goal]) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let meshes: Vec<Mesh> = match api.list(&ListParams::default()).await {
            Ok(nodes) => nodes.iter().filter_map(Mesh::of).collect(),
            Err(error) => {
                return vec![format!(
                    "note: cannot list the OverlayNodes, so see their status.warnings for clients that need a new copy of their Secret: {}",
                    describe(&error)
                )];
            }
        };
        let is_pending = meshes.iter().any(|mesh| goals.iter().any(|goal| goal.is_pending(&mesh.trust)));
        if !is_pending || Instant::now() >= deadline {
            return meshes.iter().flat_map(|mesh| mesh.advice(goals)).collect();
        }
        sleep(POLL_INTERVAL).await;
    }
}
