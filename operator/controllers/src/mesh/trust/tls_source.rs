//! Decides where the certificates of an OverlayNode's pods come from: each pod requests its own
//! (`PodCertificate`), or all share one in a Secret (`SelfManaged`).
//!
//! `CertificateSource` is what the spec requests, and may be `Auto`. `TlsSource` is the result, and is part of the pod
//! template, so a switch restarts the pods.
//!
//! `Auto` prefers `PodCertificate`, but never restarts running pods to get there: the choice is
//! made again only when they are restarted for another reason.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ConfigMap;
use overlay_api::build::names::SIGNER;
use overlay_api::build::tls_source_of;
use overlay_api::reason::Reason;
use overlay_api::resource::{CertificateSource, TlsSource};

use crate::capabilities::{Capabilities, Kubelets};
use crate::dereference::PodCounts;
use crate::problem::Problem;

/// The source that follows from the spec and from what runs. None if it depends on the cluster:
/// see [`choose_for_cluster`].
///
/// The caller queries the cluster's capabilities only after None.
///
/// `will_restart` says whether the pods of `existing` are restarted even with the same source.
#[must_use]
pub(crate) fn choose(
    requested: CertificateSource,
    existing: Option<&StatefulSet>,
    will_restart: impl FnOnce(&StatefulSet, TlsSource) -> bool,
) -> Option<TlsSource> {
    let current = existing.map(|set| (set, source_of_set(set)));
    match (requested, current) {
        (CertificateSource::SelfManaged, _) => Some(TlsSource::SelfManaged),
        // The pods already have the requested source, so the cluster is not checked again.
        (CertificateSource::PodCertificate, Some((_, TlsSource::PodCertificate))) => Some(TlsSource::PodCertificate),
        // A switch would be the only reason for a restart, so the pods keep their source.
        (CertificateSource::Auto, Some((set, source))) if !will_restart(set, source) => Some(source),
        // The mesh is new, the user switches to `PodCertificate`, or `Auto` may choose again during a restart.
        (CertificateSource::PodCertificate | CertificateSource::Auto, _) => None,
    }
}

/// The source that the cluster supports. Old kubelets only matter for `Auto`: with
/// `PodCertificate`, a node selector may keep the pods away from them.
///
/// # Errors
/// `PodCertificate` is requested, and the cluster does not support it.
pub(crate) fn choose_for_cluster(
    requested: CertificateSource,
    current: Option<TlsSource>,
    cluster: &Capabilities,
) -> Result<TlsSource, Problem> {
    let supported = cluster.serves_requests && cluster.may_sign;
    match requested {
        CertificateSource::SelfManaged => Ok(TlsSource::SelfManaged),
        CertificateSource::Auto if supported => Ok(match cluster.kubelets {
            Kubelets::AllSupported => TlsSource::PodCertificate,
            // A pod would never start on a node whose kubelet is too old.
            Kubelets::SomeUnsupported => TlsSource::SelfManaged,
            // A mesh keeps what it has, and a new one gets the source that works everywhere.
            Kubelets::Unknown => current.unwrap_or(TlsSource::SelfManaged),
        }),
        CertificateSource::Auto => Ok(TlsSource::SelfManaged),
        CertificateSource::PodCertificate if supported => Ok(TlsSource::PodCertificate),
        CertificateSource::PodCertificate => {
            let cause = if cluster.serves_requests {
                format!("the operator's ClusterRole needs the verb sign on signers {SIGNER}")
            } else {
                "the API server does not serve podcertificaterequests of certificates.k8s.io/v1 (Kubernetes 1.37 and newer do)"
                    .to_owned()
            };
            let message =
                format!("spec.tls.source: PodCertificate is not available: {cause}; or use SelfManaged or Auto");
            Err(Problem { reason: Reason::UnsupportedCluster, message })
        }
    }
}

/// The source that the pods of `set` use.
#[must_use]
pub(crate) fn source_of_set(set: &StatefulSet) -> TlsSource {
    set.spec.as_ref().map_or(TlsSource::SelfManaged, |spec| tls_source_of(&spec.template))
}

/// How the pods of an OverlayNode get their certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateMode {
    /// All pods share one certificate.
    Shared,
    /// Each pod requests its own.
    PerPod {
        /// Whether all running pods have their own: none uses a shared certificate any more.
        /// The shared key is then removed from its Secret.
        complete: bool,
    },
}

impl CertificateMode {
    /// The mode of pods with `source`, given the StatefulSet that exists.
    #[must_use]
    pub(crate) fn new(source: TlsSource, existing: Option<&StatefulSet>) -> Self {
        // The template only describes new pods. `settled` adds that the rolling update to that template has finished.
        let is_complete = |set| source_of_set(set) == TlsSource::PodCertificate && PodCounts::of(set).settled;
        match source {
            TlsSource::SelfManaged => Self::Shared,
            TlsSource::PodCertificate => Self::PerPod { complete: existing.is_some_and(is_complete) },
        }
    }
}

/// Whether each peer is configured with the identity of its pod, rather than with the one that
/// the pods of an OverlayNode share.
///
/// A pod's identity is the shared one, followed by `/pod/POD`. `config` is the stored ConfigMap with the peers files.
///
/// A rolling update to [`CertificateMode::PerPod`] has to finish first. Until then some pods still
/// have the shared identity, and peers that expect pod identities would reject them. A peer that
/// expects the shared identity accepts both kinds.
#[must_use]
pub(crate) fn uses_pod_identities(
    mode: CertificateMode,
    existing: Option<&StatefulSet>,
    config: Option<&ConfigMap>,
) -> bool {
    let CertificateMode::PerPod { complete } = mode else { return false };
    // A later rolling update makes `complete` false again. The stored peers files then show that the switch is over:
    // only a pod's identity contains "/pod/".
    let files = config.iter().flat_map(|config| config.data.iter().flatten());
    let used_before = files.into_iter().any(|(file, text)| file.starts_with("peers-") && text.contains("/pod/"));
    // A new mesh has no pod with the shared identity to wait for.
    existing.is_none() || used_before || complete
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::{StatefulSetSpec, StatefulSetStatus};
    use overlay_api::build::{self, Layout};
    use overlay_api::resource::{OverlayNode, OverlayNodeSpec};

    use super::*;

    const PER_POD: TlsSource = TlsSource::PodCertificate;
    const SHARED: TlsSource = TlsSource::SelfManaged;

    fn set(source: TlsSource, settled: bool) -> StatefulSet {
        let node = OverlayNode::new("mesh", OverlayNodeSpec::default());
        let config = build::daemon_config(&node, &Layout::pod(&node, source));
        let template = build::pod_template(&node, &config, "x", None, source, false).unwrap();
        let revision = |name: &str| Some(name.to_owned());
        StatefulSet {
            spec: Some(StatefulSetSpec { template, ..Default::default() }),
            status: Some(StatefulSetStatus {
                current_revision: revision(if settled { "2" } else { "1" }),
                update_revision: revision("2"),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn the_source_of_running_pods_changes_only_when_they_restart() {
        use CertificateSource::{Auto, PodCertificate, SelfManaged};
        for (requested, current, restarts, want) in [
            (SelfManaged, None, false, Some(SHARED)),
            (SelfManaged, Some(PER_POD), false, Some(SHARED)),
            (PodCertificate, None, false, None),
            (PodCertificate, Some(SHARED), false, None),
            (PodCertificate, Some(PER_POD), true, Some(PER_POD)),
            (Auto, None, false, None),
            (Auto, Some(SHARED), false, Some(SHARED)),
            (Auto, Some(PER_POD), false, Some(PER_POD)),
            (Auto, Some(SHARED), true, None),
            (Auto, Some(PER_POD), true, None),
        ] {
            let existing = current.map(|source| set(source, true));
            let chosen = choose(requested, existing.as_ref(), |_, _| restarts);
            assert_eq!(chosen, want, "{requested:?} {current:?} {restarts}");
        }
    }

    #[test]
    fn the_cluster_must_support_pod_certificates() {
        use CertificateSource::{Auto, PodCertificate, SelfManaged};
        use Kubelets::{AllSupported, SomeUnsupported, Unknown};
        let error = |part| Err::<TlsSource, &str>(part);
        for (requested, serves_requests, may_sign, kubelets, want) in [
            (Auto, true, true, AllSupported, Ok(PER_POD)),
            (Auto, true, true, SomeUnsupported, Ok(SHARED)),
            (Auto, true, true, Unknown, Ok(SHARED)),
            (Auto, true, false, AllSupported, Ok(SHARED)),
            (Auto, false, true, AllSupported, Ok(SHARED)),
            (PodCertificate, true, true, SomeUnsupported, Ok(PER_POD)),
            (PodCertificate, true, true, Unknown, Ok(PER_POD)),
            (PodCertificate, false, true, AllSupported, error("does not serve podcertificaterequests")),
            (PodCertificate, true, false, AllSupported, error("needs the verb sign")),
            (SelfManaged, true, true, AllSupported, Ok(SHARED)),
        ] {
            let cluster = Capabilities { serves_requests, may_sign, kubelets };
            match (choose_for_cluster(requested, None, &cluster), want) {
                (Err(problem), Err(part)) => {
                    assert_eq!(problem.reason, Reason::UnsupportedCluster);
                    assert!(problem.message.starts_with("spec.tls.source: ") && problem.message.contains(part));
                }
                (got, want) => assert_eq!(got.ok(), want.ok(), "{requested:?} {cluster:?}"),
            }
        }
    }

    /// Otherwise some daemons would reject others in the middle of a rolling update.
    #[test]
    fn peers_use_pod_identities_once_every_pod_has_one() {
        let config = |identity: &str| {
            let text = format!("identity = \"{identity}\"");
            ConfigMap { data: Some([("peers-mesh-0.toml".to_owned(), text)].into()), ..Default::default() }
        };
        let shared = config("spiffe://d/ns/a/overlaynode/m");
        let per_pod = config("spiffe://d/ns/a/overlaynode/m/pod/m-1");
        for (case, source, existing, config, want) in [
            ("new", PER_POD, None, None, true),
            ("during the update to it", PER_POD, Some(set(PER_POD, false)), Some(&shared), false),
            ("before the update to it", PER_POD, Some(set(SHARED, true)), Some(&shared), false),
            ("after the update to it", PER_POD, Some(set(PER_POD, true)), Some(&shared), true),
            ("during a later update", PER_POD, Some(set(PER_POD, false)), Some(&per_pod), true),
            ("back to a shared certificate", SHARED, Some(set(PER_POD, true)), Some(&per_pod), false),
            ("always a shared certificate", SHARED, None, None, false),
        ] {
            let mode = CertificateMode::new(source, existing.as_ref());
            assert_eq!(uses_pod_identities(mode, existing.as_ref(), config), want, "{case}");
        }
        let complete = |existing: Option<&StatefulSet>| CertificateMode::new(PER_POD, existing);
        assert_eq!(complete(Some(&set(PER_POD, true))), CertificateMode::PerPod { complete: true });
        assert_eq!(complete(Some(&set(SHARED, true))), CertificateMode::PerPod { complete: false });
        assert_eq!(complete(None), CertificateMode::PerPod { complete: false });
    }
}
