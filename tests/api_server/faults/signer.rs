//! Each read of the signer fails. A denial is final, so a request must stay pending until the read works again.

use anyhow::{Result, ensure};
use overlay_tests::api_server::path;
use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::{Value, json};

use super::outage::Outage;
use super::tenants::{Tenants, mesh};
use super::world::{NAMESPACE, World, object};
use crate::certificate_request::{Request, SIGNER};

const REQUESTS: &str = "podcertificaterequests";

pub(crate) fn denies_nothing(world: &World) -> Result<()> {
    Tenants::run(world, |tenants| {
        let request = request_of_a_daemon(tenants)?;
        let answer = || anyhow::Ok(world.api.get(&object(REQUESTS, "a"))?["status"]["conditions"][0].clone());
        let failures = || world.operator.borrow().log().matches("cannot issue a certificate yet").count();
        for outage in Outage::below_each(&[object("pods", "mesh-0"), object("statefulsets", "mesh"), mesh(NAMESPACE)]) {
            let name = format!("{outage:?}");
            let earlier = failures();
            tenants.set_outage(Some(outage));
            world.api.send("POST", &path(NAMESPACE, REQUESTS), &request)?;
            world.until("an attempt to fail", || {
                let answer = answer()?;
                ensure!(answer.is_null(), "{name}: {answer}");
                Ok((failures() == earlier).then(|| name.clone()))
            })?;

            tenants.set_outage(None);
            world.until("an answer", || Ok(answer()?.is_null().then(|| name.clone())))?;
            assert_eq!(answer()?["type"], "Issued", "{name}");
            world.api.delete(&object(REQUESTS, "a"))?;
        }
        // No kubelet confirms that the pod has ended.
        world.api.delete(&format!("{}?gracePeriodSeconds=0", object("pods", "mesh-0"))).map(drop)
    })
}

/// Creates a mesh, schedules its pod, and returns the request that a kubelet would send.
fn request_of_a_daemon(tenants: &Tenants<'_>) -> Result<Value> {
    let api = &tenants.world.api;
    let node = tenants.create_kubernetes_node()?;
    tenants.create_mesh(NAMESPACE, &json!({ "replicas": 1, "tls": { "source": "PodCertificate" } }))?;
    tenants.until_status(NAMESPACE, "the pod", |status| status["replicas"] == 1)?;
    let binding = json!({ "metadata": { "name": "mesh-0" }, "target": { "name": node["metadata"]["name"] } });
    api.send("POST", &object("pods", "mesh-0/binding"), &binding)?;

    let pod = api.get(&object("pods", "mesh-0"))?;
    let account = api.get(&object("serviceaccounts", "mesh"))?;
    let key = KeyPair::generate_for(&PKCS_ED25519)?;
    Request { name: "a", signer: SIGNER, pod: "mesh-0", key: &key }.manifest(&pod, &account, &node)
}
