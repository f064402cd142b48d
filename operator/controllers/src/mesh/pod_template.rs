//! Chooses the parts of the daemons' pod template that the spec leaves open: the image, and the source of certificates.
//!
//! Every change of the template restarts the daemons, so these choices depend on the pods that run. For example, a new
//! version of the operator may build another template from the same spec. Applying it would restart all meshes at once,
//! although they queue for their [upgrade]. So a mesh keeps its objects until its turn comes, or its spec changes.
//!
//! With `Auto` in the spec, a mesh changes its source of certificates only when its pods restart for another reason.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::Timestamp;
use overlay_api::build::{self, Layout};
use overlay_api::k8s::client_error::describe;
use overlay_api::reason::Reason;
use overlay_api::resource::{CertificateSource, OverlayNode, TlsSource};

use super::context::Context;
use super::rolling::upgrade;
use super::template_record;
use super::trust::tls_source;
use crate::problem::Problem;

/// The chosen image and user id of a mesh's pods. With these, it can tell whether applying the spec restarts the pods.
pub(super) struct TemplateChoice<'a> {
    context: &'a Context,
    node: &'a OverlayNode,
    existing: Option<&'a StatefulSet>,
    /// The image to apply, and the mesh's place in the queue for a newer image.
    pub decision: upgrade::Decision,
    /// Whether the cluster assigns the pods' user and groups, as OpenShift does.
    pub cluster_assigns_user: bool,
}

impl<'a> TemplateChoice<'a> {
    /// Chooses the image for `node`, whose StatefulSet is `existing`.
    pub(super) async fn new(
        context: &'a Context,
        node: &'a OverlayNode,
        existing: Option<&'a StatefulSet>,
    ) -> Result<Self, Problem> {
        let cluster_assigns_user = context.capabilities.assigns_users().await.map_err(|error| {
            let message = format!("cannot find out whether the cluster assigns user ids: {}", describe(&error));
            Problem { reason: Reason::ApplyFailed, message }
        })?;
        // The queue is stored in `status.upgrade` of each OverlayNode, so the decision needs all of them.
        let all_nodes = || context.reader.caches.nodes.last_seen().state();
        let limit = context.max_concurrent_upgrades;
        let decision = upgrade::decide(node, existing, &context.daemon_image, limit, Timestamp::now(), all_nodes);
        Ok(Self { context, node, existing, decision, cluster_assigns_user })
    }

    /// Whether the mesh waits for its upgrade, and applying its unchanged spec would restart the pods anyway. The
    /// caller then leaves the mesh's objects alone, unless they need a repair.
    pub(super) fn would_restart_out_of_turn(&self) -> bool {
        let Some(set) = self.existing else { return false };
        // `wait` is the delay until the next decision. It is set only while the mesh keeps its old image.
        let awaits_turn = self.decision.wait.is_some();
        awaits_turn && self.node.is_spec_applied() && self.restarts_pods(set, tls_source::source_of_set(set))
    }

    /// Chooses where the certificates come from. Queries the cluster's capabilities only if the choice depends on them.
    ///
    /// # Errors
    /// The cluster does not support the source in the spec, or a request fails.
    pub(super) async fn choose_tls_source(&self) -> Result<TlsSource, Problem> {
        let requested = self.node.spec.tls.source;
        let will_restart = |set: &StatefulSet, source| self.restarts_pods(set, source);
        // `choose` returns None if the mesh would newly use `PodCertificate`, or if `Auto` is free to choose.
        if let Some(source) = tls_source::choose(requested, self.existing, will_restart) {
            return Ok(source);
        }
        // Pods may outlive their StatefulSet, so the status is the fallback.
        let reported = self.node.status.as_ref().and_then(|status| Some(status.tls.as_ref()?.source));
        let current = self.existing.map(tls_source::source_of_set).or(reported);
        match (self.context.capabilities.get().await, current) {
            (Ok(cluster), _) => tls_source::choose_for_cluster(requested, current, &cluster),
            (Err(_), Some(current)) if requested == CertificateSource::Auto => Ok(current),
            (Err(error), _) => {
                let message =
                    format!("cannot find out whether the cluster supports pod certificates: {}", describe(&error));
                Err(Problem { reason: Reason::ApplyFailed, message })
            }
        }
    }

    /// Whether the spec changes the pods of `set`, and so restarts them, even if they keep `source`.
    fn restarts_pods(&self, set: &StatefulSet, source: TlsSource) -> bool {
        let node = self.node;
        let image = &self.decision.image;
        let config = build::daemon_config(node, &Layout::pod(node, source));
        let pull_policy = build::pull_policy(node, self.context.daemon_pull_policy);
        let template = build::pod_template(node, &config, image, pull_policy, source, self.cluster_assigns_user);
        // If the template cannot be built, nothing is applied.
        template.is_ok_and(|template| !template_record::has_template(set, &template))
    }
}
