//! Asks the API server whether the operator has the permissions that its chart gives it.
//!
//! With `rbac.create=false`, users write the roles themselves, and a missing verb shows only when the operator needs
//! it. So each verb on each resource below gets an access review. The tables repeat the roles in the chart's
//! `rbac.yaml`, except that `list nodes` and `get namespaces` are not checked.

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SubjectAccessReview};
use kube::Client;
use kube::api::{Api, PostParams};
use overlay_api::build::{labels, names};
use overlay_api::resource::GROUP;

use super::request::{Known, send};

/// The most access reviews in flight.
const CONCURRENCY: usize = 16;

/// As the namespace of an access review, this means the whole cluster.
const ALL_NAMESPACES: &str = "";

/// A rule of a role. Resources and verbs are separated by spaces.
struct Rule {
    /// The API group. Empty means the core group.
    group: &'static str,
    resources: &'static str,
    verbs: &'static str,
    /// The name of the only object that the rule is for. Empty means all objects.
    name: &'static str,
}

impl Rule {
    const fn new(group: &'static str, resources: &'static str, verbs: &'static str) -> Self {
        Self { group, resources, verbs, name: "" }
    }

    /// Limits the rule to one object, as `resourceNames` does in a role.
    const fn only(self, name: &'static str) -> Self {
        Self { name, ..self }
    }
}

/// Needed in each namespace whose meshes the operator manages.
const IN_MANAGED_NAMESPACES: &[Rule] = &[
    Rule::new(GROUP, "overlaynodes", "get list watch"),
    Rule::new(GROUP, "overlaynodes/status", "patch"),
    Rule::new("apps", "statefulsets", "get list watch create patch"),
    Rule::new("policy", "poddisruptionbudgets", "get list watch create patch"),
    Rule::new("", "configmaps services serviceaccounts", "get list watch create patch"),
    Rule::new("", "secrets", "create patch delete"),
    Rule::new("networking.k8s.io", "networkpolicies", "get create patch delete"),
    Rule::new("", "pods", "get list watch patch delete"),
    Rule::new("", "events", "list"),
    Rule::new("events.k8s.io", "events", "create"),
];
/// Needed in the operator's namespace, for the Secrets with its signing keys and for the Lease of the leader election.
/// `create` has rules of its own, because RBAC can't limit that verb to a name.
const IN_OWN_NAMESPACE: &[Rule] = &[
    Rule::new("", "secrets", "get").only(names::CA_SECRET),
    Rule::new("", "secrets", "get").only(names::TOKEN_ROOT_SECRET),
    Rule::new("", "secrets", "get patch").only(names::TRUST_SECRET),
    Rule::new("", "secrets", "create"),
    Rule::new("coordination.k8s.io", "leases", "get update").only(labels::OPERATOR),
    Rule::new("coordination.k8s.io", "leases", "create"),
];
/// Needed in each managed namespace if the operator signs the certificates that kubelets request for pods.
const FOR_POD_CERTIFICATES: &[Rule] = &[
    Rule::new("certificates.k8s.io", "podcertificaterequests", "list watch"),
    Rule::new("certificates.k8s.io", "podcertificaterequests/status", "patch"),
];
/// Needed for those certificates too, but in the whole cluster, because a signer has no namespace.
const SIGNER: &[Rule] = &[Rule::new("certificates.k8s.io", "signers", "sign").only(names::SIGNER)];

/// The operator whose permissions are asked for.
pub(super) struct Subject<'a> {
    /// The namespace of the operator and its ServiceAccount.
    pub namespace: &'a str,
    pub account: Account<'a>,
    /// The namespaces that the operator manages. Empty means all.
    pub managed: &'a [String],
    /// The managed namespaces that do not exist, and so have no Role.
    pub deleted: &'a [String],
    /// Whether a mesh needs the operator to sign the certificates of pods.
    pub signs: bool,
}

/// The operator's ServiceAccount.
#[derive(Clone, Copy)]
pub(super) enum Account<'a> {
    /// This command itself runs with the account, as in `helm test`.
    Caller,
    /// A user runs this command, and asks about the ServiceAccount with this name.
    Named(&'a str),
}

/// One verb on one resource.
struct Permission {
    /// Such as `patch statefulsets in shop`.
    description: String,
    attributes: ResourceAttributes,
}

/// Returns the descriptions of the permissions that the operator lacks. If any review fails, for example because the
/// user may not create reviews, the result is only that reason.
pub(super) async fn missing(client: &Client, subject: &Subject<'_>) -> Known<Vec<String>> {
    let reviews = stream::iter(required(subject)).map(async |Permission { description, attributes }| {
        let is_allowed = is_allowed(client, subject, attributes).await?;
        Known::Ok(if is_allowed { None } else { Some(description) })
    });
    let denied: Vec<Option<String>> = reviews.buffered(CONCURRENCY).try_collect().await?;
    Ok(denied.into_iter().flatten().collect())
}

/// All permissions that this operator needs.
fn required(subject: &Subject<'_>) -> Vec<Permission> {
    let namespaces = if subject.managed.is_empty() {
        vec![ALL_NAMESPACES]
    } else {
        subject.managed.iter().filter(|name| !subject.deleted.contains(name)).map(String::as_str).collect()
    };
    let mut permissions = expand(IN_OWN_NAMESPACE, subject.namespace);
    for namespace in namespaces {
        permissions.extend(expand(IN_MANAGED_NAMESPACES, namespace));
        if subject.signs {
            permissions.extend(expand(FOR_POD_CERTIFICATES, namespace));
        }
    }
    if subject.signs {
        permissions.extend(expand(SIGNER, ALL_NAMESPACES));
    }
    permissions
}

/// Returns a permission for each resource and verb of the `rules`.
fn expand(rules: &[Rule], namespace: &str) -> Vec<Permission> {
    let scope = if namespace == ALL_NAMESPACES { "all namespaces" } else { namespace };
    let mut permissions = Vec::new();
    for rule in rules {
        for path in rule.resources.split(' ') {
            let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
            for verb in rule.verbs.split(' ') {
                let action = format!("{verb} {path} {}", rule.name);
                let attributes = ResourceAttributes {
                    namespace: Some(namespace.to_owned()),
                    group: Some(rule.group.to_owned()),
                    resource: Some(resource.to_owned()),
                    subresource: Some(subresource.to_owned()),
                    verb: Some(verb.to_owned()),
                    name: Some(rule.name.to_owned()),
                    ..ResourceAttributes::default()
                };
                permissions.push(Permission { description: format!("{} in {scope}", action.trim_end()), attributes });
            }
        }
    }
    permissions
}

/// Sends one access review: about the named ServiceAccount, or else about the caller.
async fn is_allowed(client: &Client, subject: &Subject<'_>, attributes: ResourceAttributes) -> Known<bool> {
    let params = PostParams::default();
    let namespace = subject.namespace;
    let status = if let Account::Named(account) = subject.account {
        let mut review = SubjectAccessReview::default();
        // A review does not look up the user's groups, and a role may be bound to one of them.
        let groups = ["authenticated", "serviceaccounts", &format!("serviceaccounts:{namespace}")];
        review.spec.user = Some(format!("system:serviceaccount:{namespace}:{account}"));
        review.spec.groups = Some(groups.map(|group| format!("system:{group}")).into());
        review.spec.resource_attributes = Some(attributes);
        send(Api::all(client.clone()).create(&params, &review)).await?.status
    } else {
        let mut review = SelfSubjectAccessReview::default();
        review.spec.resource_attributes = Some(attributes);
        send(Api::all(client.clone()).create(&params, &review)).await?.status
    };
    Ok(status.ok_or_else(overlay_api::k8s::read::empty_response)?.allowed)
}
