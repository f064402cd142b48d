//! Checks everything that all meshes depend on: the cluster, the CRD, the operator, its permissions, the admission
//! policy and the keys.
//!
//! Each public function fills one section of the report of `overlay-operator check`. None of them performs I/O: the
//! `Facts` were read before. A fact of the type `Known` is either a value, or the reason why it could not be read.
//!
//! An error or a warning has two texts: what is wrong, and what to do about it.
//!
//! `value_or_finding(action, fact)` returns the fact's value. Without a value, it returns None, and reports the check
//! as skipped if the user may not perform `action`, or else as an error. So a None needs no further finding.

use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use overlay_api::build::names;
use overlay_api::resource::crd_schema;
use overlay_api::resource::minor_version;
use serde_json::Value;

use super::facts::{Facts, Operator};
use super::report::{Report, short_list};
use super::request::{Known, Unknown};

const OLDEST_KUBERNETES: (u32, u32) = (1, 29);
/// The first Kubernetes on which a MutatingAdmissionPolicy adds our sidecar to pods.
const FIRST_WITH_INJECTION: (u32, u32) = (1, 36);
/// A Lease that wasn't renewed for so long has no holder. This allows for clocks that differ.
const MAX_LEASE_AGE: SignedDuration = SignedDuration::from_secs(60);
/// How long before its expiry a CA should be replaced. cert-manager does so 30 days before, by default.
const CA_NOTICE: SignedDuration = SignedDuration::from_hours(21 * 24);
const REINSTALL: &str = "run `helm upgrade --install` with your values, or apply install.yaml";
const AFTER_AN_EDIT: &str = "if a role was edited, helm 4 needs --force-conflicts";

pub(super) fn cluster(facts: &Facts, report: &mut Report) {
    let version = &facts.kubernetes;
    let (major, minor) = OLDEST_KUBERNETES;
    if minor_version(version) >= Some(OLDEST_KUBERNETES) {
        report.ok(format!("Kubernetes {version}"));
    } else {
        report.error(format!("Kubernetes {version} is too old"), format!("upgrade it to {major}.{minor} or newer"));
    }
}

/// Checks that the cluster's CRD has every field of this version. The API server drops fields that the CRD lacks.
pub(super) fn crd(facts: &Facts, report: &mut Report) {
    const APPLY: &str = "with crd.install=false, run `overlay-operator crd | kubectl apply -f -`";
    // A missing CRD needs other advice than the failed read that `value_or_finding` would report.
    if let Err(Unknown::NotFound) = facts.schema {
        return report.error("the cluster does not know OverlayNodes", format!("{REINSTALL}; {APPLY}"));
    }
    let Some(served) = report.value_or_finding("read the schema of OverlayNode", &facts.schema) else { return };
    let expected = crd_schema().unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    let missing = missing_fields(&expected, served);
    if missing.is_empty() {
        report.ok(format!("the CRD has every field of version {version}"));
    } else {
        let message =
            format!("the CRD is too old for an operator of version {version}: it lacks {}", short_list(&missing));
        report.error(message, format!("{REINSTALL}; {APPLY}"));
    }
}

/// The paths of the fields that the `expected` schema has and the `served` schema lacks, such as `spec.service.type`.
fn missing_fields(expected: &Value, served: &Value) -> Vec<String> {
    // The schema of an array describes its elements in `items`, which adds nothing to the path.
    if let Some(items) = expected.get("items") {
        return missing_fields(items, &served["items"]);
    }
    let mut missing = Vec::new();
    for (name, expected) in expected["properties"].as_object().into_iter().flatten() {
        match served["properties"].get(name) {
            None => missing.push(name.clone()),
            Some(served) => {
                missing.extend(missing_fields(expected, served).iter().map(|field| format!("{name}.{field}")))
            }
        }
    }
    missing
}

/// Checks that there is one installation, with ready pods and a leader.
pub(super) fn operator(facts: &Facts, report: &mut Report) {
    let namespace = &facts.namespace;
    let pods = format!("-n {namespace} -l app.kubernetes.io/component=operator");
    let diagnose = format!("`kubectl describe pods {pods}` and `kubectl logs {pods}` show why");
    match report.value_or_finding("list the operator's Deployment", &facts.operators).map(Vec::as_slice) {
        None => {}
        // `--operator-namespace` has limited the search, so an operator may run elsewhere.
        Some([]) if facts.ignores_other_installations => report.error(
            format!("no operator is installed in namespace {namespace}"),
            "without --operator-namespace, all namespaces are searched",
        ),
        Some([]) => {
            report.error("no operator is installed", format!("{REINSTALL}; use the namespace that has its keys"))
        }
        Some([Operator { name, replicas, ready, .. }]) => {
            let message = format!("{ready} of {replicas} pods of Deployment {namespace}/{name} are ready");
            match (replicas, ready) {
                (0, _) => {
                    report.error(message, format!("run `kubectl scale -n {namespace} deployment/{name} --replicas=2`"))
                }
                (_, 0) => report.error(message, &diagnose),
                _ if ready < replicas => report.warning(message, &diagnose),
                _ => report.ok(message),
            }
        }
        Some(all) => {
            let names: Vec<_> =
                all.iter().map(|operator| format!("{}/{}", operator.namespace, operator.name)).collect();
            report.warning(
                format!("there are several installations: {}", short_list(&names)),
                "no two may manage the same namespace: remove one, or check each with --operator-namespace",
            );
        }
    }
    // Without leader election, an operator's `lease` is None, and there is no Lease to check. If the list of
    // Deployments is empty or unknown, `all` holds, and the Lease with the default name is checked.
    if facts.operators.iter().flatten().all(|operator| operator.lease.is_some()) {
        leader(facts, report, &diagnose);
    }
}

/// Checks that a pod holds the Lease. `diagnose` tells the user how to examine the operator's pods.
fn leader(facts: &Facts, report: &mut Report, diagnose: &str) {
    // A missing Lease is no failed read: it means that nobody leads.
    let holder = if let Err(Unknown::NotFound) = facts.lease {
        None
    } else {
        let Some(lease) = report.value_or_finding("read the Lease", &facts.lease) else { return };
        leading_pod(lease, facts.now)
    };
    match holder {
        Some(pod) => report.ok(format!("{pod} is the leader")),
        None => report.error(
            "no operator is the leader: nothing is renewed, and the status of meshes is stale",
            format!("start one; if it has pods, {diagnose}"),
        ),
    }
}

/// The name of the pod that holds the Lease. The holder's identity is `<pod>_<suffix>`, or empty after a release.
fn leading_pod(lease: &LeaseSpec, now: Timestamp) -> Option<&str> {
    let age = now.duration_since(lease.renew_time.as_ref()?.0);
    if age >= MAX_LEASE_AGE {
        return None;
    }
    lease.holder_identity.as_ref()?.split('_').next().filter(|pod| !pod.is_empty())
}

/// Checks that the managed namespaces exist, and that the operator's ServiceAccount has the permissions that it needs.
pub(super) fn permissions(facts: &Facts, report: &mut Report) {
    if !facts.deleted_namespaces.is_empty() {
        report.warning(
            format!("the operator is to manage namespaces that are deleted: {}", short_list(&facts.deleted_namespaces)),
            "take them off the chart's values namespaces and monitoring.namespaces, or `helm upgrade` fails",
        );
    }
    let Some(missing) = &facts.missing_permissions else {
        return report.skipped("the operator's service account is not known");
    };
    match report.value_or_finding("create SubjectAccessReviews", missing) {
        None => {}
        Some(missing) if missing.is_empty() => report.ok("the operator has the permissions that it needs"),
        Some(missing) => report.error(
            format!("the operator may not {}", short_list(missing)),
            format!("{REINSTALL}; {AFTER_AN_EDIT}; with rbac.create=false, add them to your roles"),
        ),
    }
}

/// Checks that the admission policy which adds sidecars to pods exists, if the cluster supports it and a mesh needs it.
pub(super) fn injection(facts: &Facts, report: &mut Report) {
    if minor_version(&facts.kubernetes) < Some(FIRST_WITH_INJECTION) {
        return report.ok("this version of Kubernetes adds no sidecars: `overlay-operator inject` does");
    }
    match report.value_or_finding("list MutatingAdmissionPolicies", &facts.has_injection_policy) {
        None => {}
        Some(true) => report.ok("the cluster adds sidecars to pods"),
        Some(false) if facts.nodes().all(|node| node.spec.sidecar.is_none()) => {
            let mesh = if facts.has_all_nodes() { "mesh" } else { "mesh that was checked" };
            report.ok(format!("off, and no {mesh} has a sidecar"))
        }
        Some(false) => report.warning(
            "the cluster adds no sidecars: the MutatingAdmissionPolicy or its binding is missing",
            "run `helm upgrade` with injection.enabled=true, or use `overlay-operator inject`",
        ),
    }
}

/// Checks the CA, and the root key that signs tokens.
pub(super) fn keys(facts: &Facts, report: &mut Report) {
    const REPLACE: &str = "replace it: see charts/overlay-operator/docs/keys.md#rotate-the-keys";
    // `unchecked_meshes` lists the OverlayNodes when only the installation is checked, for `facts.nodes()`.
    // Without this list, a lost key would look like a key that no mesh needs yet. So report a failure to read it.
    report.value_or_finding("list the OverlayNodes that need the keys", &facts.unchecked_meshes);
    match usable_key(facts, report, names::CA_SECRET, &facts.ca) {
        None => {}
        Some(expiry) if *expiry <= facts.now => report.error(format!("the CA expired at {expiry}"), REPLACE),
        Some(expiry) if expiry.duration_since(facts.now) < CA_NOTICE => {
            report.warning(format!("the CA expires at {expiry}"), REPLACE)
        }
        Some(expiry) => report.ok(format!("the CA is valid until {expiry}")),
    }
    if usable_key(facts, report, names::TOKEN_ROOT_SECRET, &facts.token_root).is_some() {
        report.ok("the token root is valid");
    }
}

/// Returns the fact about the key in Secret `name`. If that key is missing, unreadable or invalid, reports why and
/// returns None.
///
/// The outer result of `key` says whether the Secret could be read, and the inner one whether its key is valid.
fn usable_key<'a, T>(
    facts: &Facts,
    report: &mut Report,
    name: &str,
    key: &'a Known<Result<T, String>>,
) -> Option<&'a T> {
    const RESTORE: &str = "restore it: see charts/overlay-operator/docs/keys.md#back-up-and-restore";
    let secret = format!("Secret {}/{name}", facts.namespace);
    // The keys are created for the first mesh. So a missing key is lost only if a mesh already has certificates.
    let is_used = facts.nodes().any(|node| node.status.as_ref().is_some_and(|status| status.tls.is_some()));
    match key {
        Err(Unknown::NotFound) if is_used => report.error(format!("{secret} is missing"), RESTORE),
        Err(Unknown::NotFound) if !facts.has_all_nodes() => {
            report.skipped(format!("{secret} does not exist, and meshes that were not checked may need it"))
        }
        Err(Unknown::NotFound) => report.skipped(format!("{secret} does not exist: it comes with the first mesh")),
        Ok(Err(why)) => report.error(format!("{secret} cannot be used: {why}"), RESTORE),
        // Either the key is valid, or the read was forbidden or has failed.
        _ => return report.value_or_finding(&format!("read {secret}"), key)?.as_ref().ok(),
    }
    None
}
