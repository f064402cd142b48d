//! What the label costs a pod that mounts its ConfigMap itself: the time of its start, and the memory of our containers.

use std::fs;
use std::time::SystemTime;

use anyhow::{Context, Result};
use overlay_tests::cluster::reloader::{NOTIFY, Shop, template};
use overlay_tests::cluster::world::World;
use serde_json::{Value, json};

use crate::Scale;
use crate::figures::{Figures, print_head};

const PODS_PER_ROUND: usize = 3;

pub(super) fn rows(world: &World, scale: Scale) -> Result<()> {
    let shop = Shop { world, namespace: "startup" }.open("", NOTIFY)?;
    let mut plain = template("app");
    plain["metadata"]["labels"] = json!({ "app": "app" });
    let mut guaranteed = template("app");
    guaranteed["spec"]["containers"][0]["resources"] = json!({ "limits": { "cpu": "500m", "memory": "64Mi" } });
    let pods =
        [("without the label", plain), ("with the label, Guaranteed", guaranteed), ("with the label", template("app"))];
    println!();
    print_head(&["a pod with a ConfigMap volume", "ms from its creation until its program has read the file"]);
    for (name, pod) in pods {
        let mut times = Figures::new();
        for _ in (0..scale.repeat).flat_map(|_| 0..PODS_PER_ROUND) {
            times.push(start_ms(shop, pod.clone())?);
        }
        println!("| {name} | {times:.0} |");
    }

    for version in 0..10 {
        let data = json!({ "conf": "first", "large": version.to_string().repeat(1_000_000) });
        let config_map =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "app" }, "data": data });
        world.admin().run_with(&["replace", "-n", shop.namespace, "-f-"], Some(&config_map.to_string()))?;
        shop.expect_applied(1)?;
    }
    println!();
    print_head(&["container", "peak MiB of its cgroup, with ten changes of 1 MB"]);
    for container in shop.pods("app")?[0]["status"]["initContainerStatuses"].as_array().into_iter().flatten() {
        let id = container["containerID"].as_str().and_then(|id| id.rsplit('/').next()).context("no id")?;
        let peak = peak_bytes(id).context("no cgroup")? / f64::from(1 << 20);
        println!("| {} | {peak:.1} |", container["name"].as_str().unwrap_or_default());
    }
    shop.close()
}

/// The runtime stamps the program's first line with this machine's clock.
fn start_ms(shop: Shop<'_>, mut pod: Value) -> Result<f64> {
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    pod["metadata"]["name"] = "app".into();
    shop.kubectl("delete pod app --ignore-not-found")?;
    shop.world.create_pod(shop.namespace, &pod)?;
    let created = SystemTime::now();
    shop.kubectl("wait pod/app --for=condition=Ready --timeout=300s")?;
    let log = shop.kubectl("logs app -c app --timestamps")?;
    let first_line: k8s_openapi::jiff::Timestamp = log.split(' ').next().unwrap_or_default().parse()?;
    Ok(SystemTime::from(first_line).duration_since(created)?.as_secs_f64() * 1e3)
}

/// The most memory of a container, with cgroups of either version.
fn peak_bytes(container: &str) -> Option<f64> {
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut lists = processes.filter_map(|process| fs::read_to_string(process.path().join("cgroup")).ok());
    let list = lists.find(|list| list.contains(container))?;
    let path = list.lines().find(|line| line.contains(container))?.splitn(3, ':').nth(2)?;
    let files =
        [format!("/sys/fs/cgroup/memory{path}/memory.max_usage_in_bytes"), format!("/sys/fs/cgroup{path}/memory.peak")];
    files.iter().find_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
}
