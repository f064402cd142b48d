//! The build step: turns a validated spec into credentials and Kubernetes objects. Sends no request.
//!
//! [`overlay_api::build`] defines the objects. This module collects its inputs for a mesh in a cluster.

use std::time::{Duration, SystemTime};

use overlay_api::build::{self, BuildError, Inputs, MeshClient, Objects, labels, names};
use overlay_api::reason::Reason;
use overlay_api::resource::TlsStatus;

use super::context::Context;
use super::dereferenced::Dereferenced;
use super::facts::Built;
use super::rolling::config_check::TargetConfig;
use super::rolling::growth;
use super::trust::credentials::{MeshProfile, ValidCredentials};
use super::trust::renewal::credentials_for;
use super::validate::ValidatedNode;
use super::{template_record, zones};
use crate::k8s::time;
use crate::problem::Problem;

/// A mesh with valid configuration and credentials.
pub(super) struct DesiredMesh<'a> {
    context: &'a Context,
    mesh: &'a Dereferenced<'a>,
    valid: &'a ValidatedNode,
    /// The clients whose Secrets are in the mesh's own namespace.
    clients: Vec<MeshClient<'a>>,
    credentials: ValidCredentials,
    /// The delay until the first certificate or token is due for renewal.
    pub renew_after: Duration,
}

impl<'a> DesiredMesh<'a> {
    /// Reuses the stored credentials where possible, and issues the others.
    ///
    /// # Errors
    /// A client's name is invalid, a token would be too long, or signing fails.
    pub(super) fn new(
        context: &'a Context,
        mesh: &'a Dereferenced<'a>,
        valid: &'a ValidatedNode,
    ) -> Result<Self, Problem> {
        let clients = build::clients(mesh.node, &valid.identity).map_err(|error| Problem::invalid_spec(&error))?;
        let credentials = credentials_for(context, &mesh.existing.secrets, mesh.keys, profile(mesh, valid, &clients))?;
        let renew_after = credentials.renew_at.duration_since(SystemTime::now()).unwrap_or_default();
        Ok(Self { context, mesh, valid, clients, credentials, renew_after })
    }

    /// The mesh and the clients for which the credentials were issued. The apply step distributes credentials by it.
    pub(super) fn profile(&self) -> MeshProfile<'_> {
        profile(self.mesh, self.valid, &self.clients)
    }

    /// The inputs of [`overlay_api::build`].
    pub(super) fn inputs(&self) -> Inputs<'_> {
        Inputs {
            node: self.mesh.node,
            config: &self.valid.config,
            peers: &self.valid.peers,
            image: self.mesh.image,
            pull_policy: build::pull_policy(self.mesh.node, self.context.daemon_pull_policy),
            source: self.mesh.tls_source,
            cluster_assigns_user: self.mesh.cluster_assigns_user,
            operator_namespace: &self.context.namespace,
            credentials: &self.credentials.credentials,
        }
    }

    /// The hashes that the daemons report once they run this configuration.
    ///
    /// # Errors
    /// The configuration cannot be written as TOML.
    pub(super) fn target_config(&self) -> Result<TargetConfig, Problem> {
        TargetConfig::new(&self.inputs()).map_err(|error| Problem::invalid_spec(&error))
    }

    /// The settings that the status shows.
    pub(super) fn summary(&self, target: &TargetConfig) -> Built {
        let node = self.mesh.node;
        // None if the pods share no certificate, because each has its own. The status then names no expiry or Secret.
        let shared_certificate_expiry = self.credentials.not_after;
        Built {
            selector: labels::selector_text(names::name(node)),
            config_hash: target.config_hash().to_owned(),
            // Unlike `config_hash`, this also covers each daemon's peers file.
            running_hash: target.hash(),
            effective: build::effective(node, Some(self.mesh.image.to_owned())),
            tls: TlsStatus {
                source: self.mesh.tls_source,
                not_after: shared_certificate_expiry.and_then(time::from_system),
                secret_name: shared_certificate_expiry.is_some().then(|| names::tls_secret(node)),
            },
        }
    }

    /// The objects that the OverlayNode owns.
    ///
    /// # Errors
    /// The configuration is too large or cannot be written as TOML, or the overrides of the pod are invalid.
    pub(super) fn objects(&self) -> Result<Objects, Problem> {
        let mut objects = build::objects(&self.inputs()).map_err(|error| build_problem(&error))?;
        // The next reconciliation learns from this annotation which of the added daemons have yet to join.
        growth::annotate(&mut objects.stateful_set, self.mesh.first_newcomer);
        if self.mesh.has_zone_rule {
            zones::rule::annotate(&mut objects.stateful_set);
        }
        template_record::annotate(&mut objects.stateful_set);
        Ok(objects)
    }
}

/// Collects what certificates and tokens are issued for. `new` needs this before a `DesiredMesh` exists.
fn profile<'a>(mesh: &Dereferenced<'a>, valid: &'a ValidatedNode, clients: &'a [MeshClient<'a>]) -> MeshProfile<'a> {
    MeshProfile {
        uid: mesh.node.metadata.uid.as_deref().unwrap_or_default(),
        id: &valid.identity,
        tenants: &valid.config.overlay.tenants,
        mode: mesh.certificate_mode(),
        clients,
    }
}

fn build_problem(error: &BuildError) -> Problem {
    let reason = match error {
        BuildError::ConfigTooLarge { .. } => Reason::ConfigTooLarge,
        BuildError::Toml(_) | BuildError::PodOverrides(_) => Reason::InvalidSpec,
    };
    Problem { reason, message: error.to_string() }
}
