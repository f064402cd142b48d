//! The result of the first step of a reconciliation: a spec, with everything that it needs from the cluster.
//!
//! The same spec leads to different objects, depending on the daemons that run and on the operator's signing keys. All of
//! that is read first, so that validating and building need no request.

use k8s_openapi::api::apps::v1::StatefulSet;
use overlay_api::key_secrets::InstallationKeys;
use overlay_api::resource::{OverlayNode, TlsSource};

use super::trust::tls_source::CertificateMode;
use crate::dereference::Existing;

/// A mesh that is about to be applied.
pub(super) struct Dereferenced<'a> {
    /// The OverlayNode to apply. A mesh shrinks in steps, so this may have more replicas than the user has asked for.
    pub node: &'a OverlayNode,
    /// The objects that the mesh has now.
    pub existing: &'a Existing,
    /// The keys that sign its certificates and tokens.
    pub keys: &'a InstallationKeys,
    /// The daemons' image. Meshes take turns to get a new default image, so this may still be the previous default.
    pub image: &'a str,
    /// Whether each new pod requests its own certificate, or all share one in a Secret. The spec's `Auto` is resolved.
    pub tls_source: TlsSource,
    /// Whether the cluster assigns the pods' user and groups, as OpenShift does.
    pub cluster_assigns_user: bool,
    /// While the mesh [grows](super::rolling::growth), the ordinal of the first new daemon that has yet to join.
    pub first_newcomer: Option<u32>,
    /// Whether the daemons get the rule for [zones](super::zones).
    pub has_zone_rule: bool,
}

impl Dereferenced<'_> {
    /// The StatefulSet as it is now.
    pub(super) fn stateful_set(&self) -> Option<&StatefulSet> {
        self.existing.stateful_set.as_deref()
    }

    /// Whether the pods share a certificate, or each has its own.
    ///
    /// Unlike `tls_source`, the result also says whether a switch to certificates per pod has finished, which the
    /// StatefulSet shows. The shared key must stay in its Secret until then.
    pub(super) fn certificate_mode(&self) -> CertificateMode {
        CertificateMode::new(self.tls_source, self.stateful_set())
    }
}
