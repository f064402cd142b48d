//! The NetworkPolicy of a mesh. It selects only the daemons: one that selected the pods of applications would cut them
//! off from everybody else.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::inputs::Inputs;
use super::{clients, files, labels, names, stateful_set};
use crate::resource::{NetworkPeer, OverlayNode};

/// Labels that the operator's pods have in every release of the chart.
const OPERATOR: [(&str, &str); 2] =
    [("app.kubernetes.io/component", "operator"), ("app.kubernetes.io/part-of", "overlay")];

/// The NetworkPolicy NAME, if the spec asks for one.
pub(super) fn network_policy(inputs: &Inputs<'_>) -> Option<NetworkPolicy> {
    let node = inputs.node;
    let name = names::name(inputs.node);
    let spec = node.spec.network_policy.as_ref()?;
    let mut observers = spec.monitoring.clone();
    let operator = pods(Some(inputs.operator_namespace), OPERATOR);
    observers.push(operator.clone());
    let rule = |from: &[NetworkPeer], allowed: &[&str]| {
        let ports = stateful_set::ports(inputs.config).into_iter().filter(|(name, ..)| allowed.contains(name));
        // By number: some network plugins don't resolve names.
        let ports = ports.map(|(_, protocol, number)| NetworkPolicyPort {
            port: Some(IntOrString::Int(number.into())),
            protocol: Some(protocol.to_owned()),
            end_port: None,
        });
        // A rule without sources would admit everybody.
        (!from.is_empty()).then(|| NetworkPolicyIngressRule {
            from: Some(from.iter().map(peer).collect()),
            ports: Some(ports.collect()),
        })
    };
    let mut rules = vec![
        rule(&members(node), &[names::SESSION_PORT, names::QUIC_PORT]),
        rule(&spec.clients, &[names::SESSION_PORT, names::QUIC_PORT, names::TOR_PORT]),
        rule(&observers, &[names::ADMIN_PORT]),
    ];
    if files::has_files(node) {
        rules.push(rule(&[operator], &[names::SESSION_PORT]));
    }
    Some(NetworkPolicy {
        metadata: labels::metadata(node, name.to_owned()),
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(selector(labels::selector(name))),
            policy_types: Some(vec!["Ingress".to_owned()]),
            ingress: Some(rules.into_iter().flatten().collect()),
            egress: None,
        }),
    })
}

/// The daemons, the pods with a sidecar, and those of clients.
fn members(node: &OverlayNode) -> Vec<NetworkPeer> {
    let name = names::name(node);
    let namespaces: BTreeSet<&str> = clients::sidecar_users(node).map(|user| user.namespace()).collect();
    let sidecars = namespaces.into_iter().map(|at| pods(Some(at), [(labels::SIDECAR, names::reference(node, at))]));
    let clients = (!node.spec.auth.clients.is_empty()).then(|| pods(None, [(labels::CLIENT, name)]));
    std::iter::once(pods(None, labels::selector(name))).chain(sidecars).chain(clients).collect()
}

fn pods(
    namespace: Option<&str>,
    labels: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
) -> NetworkPeer {
    let pod_labels = labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    NetworkPeer { namespace: namespace.map(str::to_owned), pod_labels, cidr: None }
}

fn peer(peer: &NetworkPeer) -> NetworkPolicyPeer {
    let named = |name| selector([("kubernetes.io/metadata.name".to_owned(), name)].into());
    match peer.clone() {
        NetworkPeer { cidr: Some(cidr), .. } => {
            NetworkPolicyPeer { ip_block: Some(IPBlock { cidr, except: None }), ..Default::default() }
        }
        NetworkPeer { namespace, pod_labels, cidr: None } => NetworkPolicyPeer {
            namespace_selector: namespace.map(named),
            pod_selector: Some(selector(pod_labels)),
            ip_block: None,
        },
    }
}

fn selector(labels: BTreeMap<String, String>) -> LabelSelector {
    LabelSelector { match_labels: Some(labels), match_expressions: None }
}
