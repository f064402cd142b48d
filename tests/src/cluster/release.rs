//! A release that changes image and ConfigMap together, and its rollback. The tiers `cluster` and `config-maps` both run it.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::reloader::{NOTIFY, Shop, template};
use super::world::World;

/// The field of an item of `configMaps` with which the pods of a new template start on the latest version.
pub const LATEST: &str = "rollout: {newTemplates: Latest, observe: 5s}";

/// The template of a program that accepts the configuration `only-NUMBER` of no other release.
pub fn release(number: &str) -> Value {
    let mut pod = template("web");
    pod["spec"]["containers"][0]["env"] = json!([{ "name": "RELEASE", "value": number }]);
    pod
}

/// Each image runs only with its own configuration, and the outgoing pods refuse that of the next.
pub fn a_release_and_its_rollback_need_no_help(world: &World) -> Result<()> {
    let shop = Shop { world, namespace: "release" }.open(LATEST, NOTIFY)?;
    shop.deploy(&release("0"), 1)?;
    shop.expect_applied(1)?;
    for number in ["1", "2", "1"] {
        let content = format!("only-{number}");
        shop.configure(&content)?;
        shop.expect_message("it is for another release")?;
        shop.deploy(&release(number), 1)?;
        shop.expect_applied(1)?;
        shop.expect_histories("web", &[&content])?;
        ensure!(shop.pods("web")?[0]["status"]["containerStatuses"][0]["restartCount"] == 0);
    }

    // The template is listed by now, so its further pods are protected.
    shop.configure("refused")?;
    shop.expect("wait configmap/app", 1, "was rolled back")?;
    shop.deploy(&release("1"), 2)?;
    shop.expect_histories("web", &["only-1"; 2])?;
    shop.close()
}
