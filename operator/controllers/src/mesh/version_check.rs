//! Refuses to apply a spec to a mesh whose daemons are too old for this operator.
//!
//! Such daemons may reject their new configuration, and the gate can't tell what stopping one would lose. So the mesh
//! keeps its objects, and at most its credentials are renewed. An image's tag proves nothing, so the daemons are asked.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use overlay_api::build::labels;
use overlay_api::reason::Reason;
use overlay_api::resource::{OverlayNode, Versions};
use serde_json::Value;

use super::daemons::{self, Responses};
use crate::problem::{Problem, truncate};

/// The most daemons with the same pod template that are asked.
const MAX_ASKED_PER_REVISION: usize = 8;
/// The longest version in a message. A pod may run any image, so longer ones are cut.
const MAX_VERSION_BYTES: usize = 32;
/// The only version that doesn't name itself, and that can't read today's tokens.
const FIRST_VERSION: &str = "0.1";

/// The versions that the daemons of a mesh have reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct DaemonVersions(Responses<String>);

impl DaemonVersions {
    /// Asks some started daemons of each pod template, so that a single pod with another image is among them.
    pub(super) async fn ask(pods: &[Pod]) -> Self {
        let mut by_revision: BTreeMap<_, Vec<&Pod>> = BTreeMap::new();
        for pod in pods.iter().filter(|pod| daemons::admin_address(pod).is_some()) {
            by_revision.entry(pod.labels().get(labels::POD_REVISION)).or_default().push(pod);
        }
        let samples = by_revision.into_values().map(|pods| pods.into_iter().take(MAX_ASKED_PER_REVISION));
        let asked: Vec<&Pod> = samples.flatten().collect();
        Self(daemons::readyz(&asked, |_, body| version_in(body)).await)
    }

    /// Checks that the spec of `node` may be applied.
    ///
    /// # Errors
    /// A daemon is too old, or one is silent and the status suggests that it is.
    pub(super) fn check(&self, node: &OverlayNode) -> Result<(), Problem> {
        // This is also the way out if a mistaken `spec.image` has started such a daemon.
        if node.spec.stop_regardless {
            return Ok(());
        }
        match self.refusal().or_else(|| self.suspicion(node)) {
            Some(message) => Err(Problem { reason: Reason::DaemonTooOld, message }),
            None => Ok(()),
        }
    }

    /// Whether the daemons of a refused mesh are known to read the tokens that a renewal would write.
    pub(super) fn read_new_tokens(&self) -> bool {
        let versions: Vec<_> = self.0.values().flatten().collect();
        !versions.is_empty() && versions.iter().all(|version| *version != FIRST_VERSION)
    }

    fn refusal(&self) -> Option<String> {
        let mut versions = self.0.iter().filter_map(|(pod, version)| Some((pod, version.as_ref()?)));
        let (pod, version) = versions.find(|(_, version)| Versions::is_too_old(version))?;
        Some(with_advice(&format!("{pod} runs version {version}, which is too old")))
    }

    /// The refusal of a silent daemon, if the mesh was refused at the last check, or last had a too old operator.
    fn suspicion(&self, node: &OverlayNode) -> Option<String> {
        let (pod, _) = self.0.iter().find(|(_, version)| version.is_none())?;
        let status = node.status.as_ref().filter(|status| !status.is_placeholder())?;
        let refused = status.condition("Stalled").filter(|stalled| stalled.reason == Reason::DaemonTooOld.as_str());
        if let Some(refused) = refused {
            return Some(refused.message.clone());
        }
        let operator = status.versions.as_ref().map_or(FIRST_VERSION, |versions| &versions.operator);
        let problem = format!("{pod} does not tell its version, and the mesh's last operator was too old");
        Versions::is_too_old(operator).then(|| with_advice(&problem))
    }
}

fn with_advice(problem: &str) -> String {
    let oldest = Versions::oldest_supported();
    format!(
        "{problem}: upgrade to {oldest} first, with the operator of {oldest}. Or set spec.stopRegardless to replace the \
         daemons at the risk of their data"
    )
}

/// The version in a response to `/readyz`. None if it is not that of a daemon.
///
/// This reads two members and not the type `Readyz`: a daemon of any age must be recognized, whatever else it sends.
fn version_in(readyz: &str) -> Option<String> {
    let response: Value = serde_json::from_str(readyz).ok()?;
    response.get("config")?;
    let version = response.get("version").map_or(Some(FIRST_VERSION), Value::as_str)?;
    Some(truncate(version.to_owned(), MAX_VERSION_BYTES))
}

#[cfg(test)]
mod tests {
    use overlay_protocol::report::Readyz;
    use serde_json::json;

    use super::*;

    /// The message of the refusal, if the daemons give these responses.
    fn refusal(node: &Value, responses: &[&str]) -> Option<String> {
        let versions = responses.iter().enumerate().map(|(ordinal, body)| (format!("m-{ordinal}"), version_in(body)));
        let node = serde_json::from_value(node.clone()).unwrap();
        DaemonVersions(versions.collect()).check(&node).err().map(|problem| problem.message)
    }

    fn readyz(version: &str) -> String {
        json!(Readyz { version: version.to_owned(), ..Readyz::default() }).to_string()
    }

    #[test]
    fn one_daemon_before_0_12_is_enough_unless_the_user_accepts_a_loss() {
        let node = json!({ "metadata": {}, "spec": {} });
        for (response, version) in [
            (readyz("0.11.3"), Some("0.11.3")),
            (readyz("0.2.0"), Some("0.2.0")),
            (r#"{"config": "c"}"#.to_owned(), Some("0.1")),
            (readyz("0.12.0"), None),
            (readyz("0.13.0-rc.1"), None),
            (readyz("1.0.0"), None),
            ("{}".to_owned(), None),
            (String::new(), None),
        ] {
            let expected = version.map(|it| format!("m-1 runs version {it}, which is too old: upgrade to 0.12 first"));
            let message = refusal(&node, &[&readyz("0.13.0"), &response]);
            assert_eq!(message.as_ref().and_then(|it| it.split(", with").next()), expected.as_deref(), "{response}");
        }
        let regardless = json!({ "metadata": {}, "spec": { "stopRegardless": true } });
        assert_eq!(refusal(&regardless, &[&readyz("0.11.0")]), None);
    }

    #[test]
    fn a_refusal_lasts_while_a_daemon_is_silent() {
        let stalled = json!({
            "type": "Stalled", "status": "True", "reason": "DaemonTooOld", "message": "as before",
            "lastTransitionTime": "2027-01-01T00:00:00Z",
        });
        let node = json!({ "metadata": {}, "spec": {}, "status": { "conditions": [stalled] } });
        assert_eq!(refusal(&node, &[&readyz("0.12.0"), ""]).as_deref(), Some("as before"));
        assert_eq!(refusal(&node, &[&readyz("0.12.0")]), None);
        assert_eq!(refusal(&node, &[]), None, "daemons that don't run have nothing to lose");
    }

    #[test]
    fn a_silent_daemon_is_refused_after_a_too_old_operator() {
        let of = |operator| json!({ "versions": { "operator": operator, "compatible": "" } });
        for (status, is_refused) in [
            (json!({ "observedGeneration": 1 }), true),
            (of("0.11.0"), true),
            (of("0.12.0"), false),
            (json!({ "observedGeneration": -1 }), false),
        ] {
            let node = json!({ "metadata": {}, "spec": {}, "status": status });
            assert_eq!(refusal(&node, &[""]).is_some(), is_refused, "{status}");
            assert_eq!(refusal(&node, &[&readyz("0.12.0")]), None, "{status}");
        }
    }

    #[test]
    fn tokens_are_not_renewed_for_daemons_that_may_be_of_0_1() {
        for (versions, expected) in
            [([Some("0.2.0"), None], true), ([Some("0.2.0"), Some("0.1")], false), ([None, None], false)]
        {
            let responses = ["m-0", "m-1"].map(String::from).into_iter().zip(versions.map(|it| it.map(String::from)));
            assert_eq!(DaemonVersions(responses.collect()).read_new_tokens(), expected, "{versions:?}");
        }
    }
}
