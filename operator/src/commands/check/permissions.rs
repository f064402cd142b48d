//! Asks the API server whether the operator has the permissions that its chart gives it.

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SelfSubjectAccessReview, SubjectAccessReview};
use kube::Client;
use kube::api::{Api, PostParams};

use super::request::{Known, send};
use crate::api::GROUP;
use crate::build::{labels, names};

const CONCURRENCY: usize = 16;

/// API group, resources, verbs, and the name of one object or nothing.
type Rule = (&'static str, &'static str, &'static str, &'static str);

const IN_MANAGED_NAMESPACES: &[Rule] = &[
    (GROUP, "overlaynodes", "get list watch", ""),
    (GROUP, "overlaynodes/status", "patch", ""),
    ("apps", "statefulsets", "get list watch create patch", ""),
    ("policy", "poddisruptionbudgets", "get list watch create patch", ""),
    ("", "configmaps services serviceaccounts", "get list watch create patch", ""),
    ("", "secrets", "create patch delete", ""),
    ("networking.k8s.io", "networkpolicies", "get create patch delete", ""),
    ("", "pods", "get list watch patch delete", ""),
    ("", "events", "list", ""),
    ("events.k8s.io", "events", "create", ""),
];
const IN_OWN_NAMESPACE: &[Rule] = &[
    ("", "secrets", "get", names::CA_SECRET),
    ("", "secrets", "get", names::TOKEN_ROOT_SECRET),
    ("", "secrets", "get patch", names::TRUST_SECRET),
    ("", "secrets", "create", ""),
    ("coordination.k8s.io", "leases", "get update", labels::OPERATOR),
    ("coordination.k8s.io", "leases", "create", ""),
];
const FOR_POD_CERTIFICATES: &[Rule] = &[
    ("certificates.k8s.io", "podcertificaterequests", "list watch", ""),
    ("certificates.k8s.io", "podcertificaterequests/status", "patch", ""),
];
const SIGNER: &[Rule] = &[("certificates.k8s.io", "signers", "sign", names::SIGNER)];

/// The operator whose permissions are asked for.
pub(super) struct Subject<'a> {
    pub namespace: &'a str,
    /// Its service account. None if that is who asks.
    pub account: Option<&'a str>,
    /// Empty for all namespaces.
    pub managed: &'a [String],
    /// Those of them that do not exist, and so have no Role.
    pub deleted: &'a [String],
    /// Whether a mesh depends on it for the certificates of pods.
    pub signs: bool,
}

/// What the operator may not do, such as `patch statefulsets in shop`.
pub(super) async fn missing(client: &Client, subject: &Subject<'_>) -> Known<Vec<String>> {
    let mut scopes = vec![(subject.namespace, IN_OWN_NAMESPACE)];
    let existing = subject.managed.iter().filter(|name| !subject.deleted.contains(name));
    for namespace in existing.map(String::as_str).chain(subject.managed.is_empty().then_some("")) {
        scopes.push((namespace, IN_MANAGED_NAMESPACES));
        scopes.extend(subject.signs.then_some((namespace, FOR_POD_CERTIFICATES)));
    }
    scopes.extend(subject.signs.then_some(("", SIGNER)));
    let questions =
        scopes.into_iter().flat_map(|(namespace, rules)| rules.iter().flat_map(|rule| questions(namespace, rule)));
    let answers = stream::iter(questions).map(async |(text, question)| {
        is_allowed(client, subject, question).await.map(|is_allowed| (!is_allowed).then_some(text))
    });
    Ok(answers.buffered(CONCURRENCY).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

fn questions(namespace: &str, &(group, resources, verbs, name): &Rule) -> Vec<(String, ResourceAttributes)> {
    let question = |path: &str, verb| {
        let place = if namespace.is_empty() { "all namespaces" } else { namespace };
        let text = format!("{} in {place}", format!("{verb} {path} {name}").trim_end());
        let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
        let [namespace, group, resource, subresource, verb, name] =
            [namespace, group, resource, subresource, verb, name].map(|text: &str| Some(text.to_owned()));
        (text, ResourceAttributes { namespace, group, resource, subresource, verb, name, ..Default::default() })
    };
    resources.split(' ').flat_map(|path| verbs.split(' ').map(move |verb| question(path, verb))).collect()
}

async fn is_allowed(client: &Client, subject: &Subject<'_>, question: ResourceAttributes) -> Known<bool> {
    let params = PostParams::default();
    let namespace = subject.namespace;
    let status = if let Some(account) = subject.account {
        let mut review = SubjectAccessReview::default();
        let groups = ["authenticated", "serviceaccounts", &format!("serviceaccounts:{namespace}")];
        review.spec.user = Some(format!("system:serviceaccount:{namespace}:{account}"));
        review.spec.groups = Some(groups.map(|group| format!("system:{group}")).into());
        review.spec.resource_attributes = Some(question);
        send(Api::all(client.clone()).create(&params, &review)).await?.status
    } else {
        let mut review = SelfSubjectAccessReview::default();
        review.spec.resource_attributes = Some(question);
        send(Api::all(client.clone()).create(&params, &review)).await?.status
    };
    Ok(status.is_some_and(|status| status.allowed))
}
