//! ConfigMaps and files, as far as they go without a kubelet: what pods get, and what the operator may do.

use anyhow::{Context, Result, ensure};
use overlay_tests::{http, programs, wait};
use serde_json::{Value, json};

use super::injection::{agreed, by_command, pod_with, unlabelled, yaml};
use super::sidecars::{admitted, inject};
use super::world::World;

const FILES: &str =
    "[{key: conf/app, mountPath: /etc/app}, {key: model, mountPath: /model, maxSize: 100Mi, optional: true}]";

fn spec(more: &str, files: &str) -> String {
    format!(
        "{{replicas: 0, {more} sidecar: {{applications: [{{serviceAccount: default, publish: [a], files: {files}}}]}}}}"
    )
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(|item| item["name"].as_str()).collect()
}

pub(crate) fn pods_get_a_follower_and_stay_restricted(world: &World) -> Result<()> {
    let namespace = "followers";
    world.apply_node(namespace, "mesh", &spec("", FILES))?;
    world.apply_node(namespace, "disk", &spec("profile: Macronode, amnesia: false,", FILES))?;
    world.admin().run(&["label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted"])?;

    let pod = agreed(world, namespace, &pod_with("mesh", "{requests: {cpu: 1}}")?)?;
    let spec = &pod["spec"];
    assert_eq!(names(&spec["initContainers"]), ["overlay-sidecar", "overlay-files", "prepare"]);
    assert_eq!(names(&spec["initContainers"][0]["volumeMounts"]), ["overlay-sidecar-tls"]);
    for container in [&spec["initContainers"][2], &spec["containers"][0], &spec["containers"][1]] {
        assert_eq!(
            container["volumeMounts"][1],
            yaml("{name: overlay-files-0, mountPath: /etc/app, subPath: live, readOnly: true}")?
        );
    }
    assert_eq!(spec["volumes"][3], yaml("{name: overlay-files-1, emptyDir: {medium: Memory, sizeLimit: 313Mi}}")?);

    let on_disk = agreed(world, namespace, &pod_with("disk", "{requests: {cpu: 1}}")?)?;
    assert_eq!(on_disk["spec"]["volumes"][3]["emptyDir"], json!({}));
    assert_eq!(on_disk["spec"]["initContainers"][1]["resources"], yaml("{requests: {cpu: 10m, memory: 32Mi}}")?);
    Ok(())
}

pub(crate) fn pods_with_files_stay_in_their_class_and_limit_ranges(world: &World) -> Result<()> {
    let small = "[{key: conf/app, mountPath: /etc/app}]";
    let burstable = "{requests: {cpu: 100m, memory: 50Mi}, limits: {cpu: 500m, memory: 100Mi}}";
    let guaranteed = "{limits: {cpu: 1, memory: 1Gi}}";
    let bounded =
        "[{type: Container, min: {cpu: 50m}, max: {cpu: 1, memory: 100Mi}, maxLimitRequestRatio: {memory: 2}}]";
    // The containers' limits leave room for one default limit, but not for two.
    let whole_pods = "[{type: Pod, max: {cpu: 9, memory: 450Mi}}]";
    let cases = [
        (FILES, "[]", "{}", "BestEffort", "{}"),
        (FILES, "[]", "{requests: {cpu: 1}}", "Burstable", "{requests: {cpu: 10m, memory: 337Mi}}"),
        (
            FILES,
            "[]",
            guaranteed,
            "Guaranteed",
            "{requests: {cpu: 200m, memory: 337Mi}, limits: {cpu: 200m, memory: 337Mi}}",
        ),
        (
            small,
            bounded,
            burstable,
            "Burstable",
            "{requests: {cpu: 50m, memory: '52428800'}, limits: {cpu: 200m, memory: 100Mi}}",
        ),
        (small, whole_pods, burstable, "Burstable", "{requests: {cpu: 10m, memory: 12Mi}, limits: {cpu: 200m}}"),
    ];
    for (index, (files, ranges, containers, class, follower)) in cases.into_iter().enumerate() {
        let namespace = &format!("file-classes-{index}");
        world.namespace(namespace)?;
        let range = format!("{{apiVersion: v1, kind: LimitRange, metadata: {{name: a}}, spec: {{limits: {ranges}}}}}");
        world.admin().apply(namespace, &range)?;
        world.apply_node(namespace, "mesh", &spec("", files))?;
        let pod = pod_with("mesh", containers)?;
        let with_files = agreed(world, namespace, &pod)?;
        assert_eq!(unlabelled(world, namespace, &pod)?["status"]["qosClass"], class, "{index}");
        assert_eq!(with_files["status"]["qosClass"], class, "{index}");
        assert_eq!(with_files["spec"]["initContainers"][1]["resources"], yaml(follower)?, "{index}");
    }
    Ok(())
}

pub(crate) fn a_mount_path_in_use_is_refused(world: &World) -> Result<()> {
    let namespace = "mounted";
    world.apply_node(namespace, "mesh", &spec("", FILES))?;
    let mounting = |path: &str| -> Result<Value> {
        let mut pod = pod_with("mesh", "{}")?;
        pod["spec"]["volumes"] = yaml("[{name: own, emptyDir: {}}]")?;
        pod["spec"]["containers"][1]["volumeMounts"] = json!([{ "name": "own", "mountPath": path }]);
        Ok(pod)
    };
    agreed(world, namespace, &mounting("/etc/application")?)?;
    for path in ["/etc/app", "/etc/app/", "/etc/app/rules"] {
        let pod = mounting(path)?;
        let reason = format!("container helper mounts {path}, where the OverlayNode puts files: remove that mount");
        let by_policy = admitted(world, namespace, &pod).err().context("the pod is admitted")?.to_string();
        ensure!(by_policy.contains(&reason), "{by_policy}");
        let by_command = inject(world, namespace, &pod.to_string())?;
        ensure!(!by_command.status.success() && String::from_utf8(by_command.stderr)?.contains(&reason), "{path}");
    }
    Ok(())
}

pub(crate) fn a_private_mode_needs_a_group(world: &World) -> Result<()> {
    let namespace = "modes";
    world.apply_node(namespace, "public", &spec("", "[{key: a, mountPath: /a, mode: 0444}]"))?;
    world.apply_node(namespace, "mesh", &spec("", "[{key: a, mountPath: /a, mode: 0400}]"))?;
    agreed(world, namespace, &pod_with("public", "{}")?)?;
    for field in ["fsGroup", "runAsGroup"] {
        let mut pod = pod_with("mesh", "{}")?;
        pod["spec"]["securityContext"][field] = 2_000.into();
        agreed(world, namespace, &pod)?;
        assert_eq!(by_command(world, namespace, &pod)?.1, "");
    }
    let mut with_two_groups = pod_with("mesh", "{}")?;
    with_two_groups["spec"]["securityContext"]["runAsGroup"] = 2_000.into();
    with_two_groups["spec"]["containers"][1]["securityContext"]["runAsGroup"] = 3_000.into();
    for pod in [pod_with("mesh", "{}")?, with_two_groups] {
        let by_policy = admitted(world, namespace, &pod).err().context("the pod is admitted")?.to_string();
        for message in [by_policy, by_command(world, namespace, &pod)?.1] {
            ensure!(message.contains("set securityContext.fsGroup of the pod, or change mode in"), "{message}");
        }
    }
    Ok(())
}

pub(crate) fn inject_follows_changes_of_files(world: &World) -> Result<()> {
    let namespace = "reinjected";
    world.apply_node(namespace, "mesh", &spec("", FILES))?;
    let pod = pod_with("mesh", "{}")?;
    let (mut injected, _) = by_command(world, namespace, &pod)?;
    injected["spec"]["initContainers"][1]["image"] = "mirror".into();
    assert_eq!(by_command(world, namespace, &injected)?, (injected.clone(), String::new()));

    for files in ["[{key: other, mountPath: /other}]", "[]"] {
        world.apply_node(namespace, "mesh", &spec("", files))?;
        assert_eq!(by_command(world, namespace, &injected)?.0, by_command(world, namespace, &pod)?.0, "{files}");
    }
    Ok(())
}

/// A mesh without these fields lets in neither the operator's identity nor its pods.
pub(crate) fn only_meshes_with_files_admit_the_operator(world: &World) -> Result<()> {
    let namespace = "admitted";
    for (values, is_admitted) in
        [("{}", false), ("{configMaps: [{name: flags, keys: 'flags/*'}]}", true), ("{}", false)]
    {
        let node =
            world.apply_node(namespace, "mesh", &format!("{{replicas: 0, networkPolicy: {{}}, values: {values}}}"))?;
        let config = world.admin().must_get(namespace, "configmap", "mesh-config")?["data"].to_string();
        assert_eq!(config.contains("client/mesh.operator.files"), is_admitted, "{config}");
        assert_eq!(config.contains("flags/*"), is_admitted, "the prefix has a source: {config}");
        assert_eq!(node["status"]["configMaps"][0]["message"] == "no daemon is ready", is_admitted, "{node}");
        wait::until_true("the NetworkPolicy", || {
            let policy = world.admin().must_get(namespace, "networkpolicy", "mesh")?;
            let is_for_operator = |rule: &&Value| rule["from"].to_string().contains(r#""operator""#);
            let mut rules = policy["spec"]["ingress"].as_array().into_iter().flatten().filter(is_for_operator);
            Ok(rules.any(|rule| rule["ports"][0]["port"] == 9500) == is_admitted)
        })?;
    }
    Ok(())
}

pub(crate) fn writes_of_a_stable_copy_are_counted(world: &World) -> Result<()> {
    let namespace = "counted";
    let writes = || {
        let metrics = world.operator.borrow().get("/metrics")?.body;
        http::sample(&metrics, "overlay_operator_writes_total", r#"kind="ConfigMap""#)
    };
    let spec = "{replicas: 0, values: {configMaps: [{name: app, key: conf, rollout: {newTemplates: Stable}}]},
        sidecar: {applications: [{serviceAccount: default, files: [{key: conf}]}]}}";
    world.apply_node(namespace, "mesh", spec)?;
    world.settled(namespace, "mesh")?;
    let before = writes()?;

    world.admin().run(&["create", "configmap", "app", "-n", namespace, "--from-literal=conf=first"])?;
    world.node_where(namespace, "mesh", "a stable version", |node| {
        node["status"]["configMaps"][0]["rollout"]["stable"].is_string()
    })?;
    assert_eq!(writes()? - before, 1.0);
    world.admin().run(&["delete", "overlaynode", "mesh", "-n", namespace]).map(drop)
}

/// The operator is stopped, so that the status stays behind the pods for as long as the test needs.
pub(crate) fn wait_distrusts_a_status_that_lacks_a_running_pod(world: &World) -> Result<()> {
    let namespace = "uncounted";
    let values = "values: {configMaps: [{name: app, key: conf}]},";
    world.apply_node(namespace, "mesh", &spec(values, "[{key: conf, mountPath: /etc/app}]"))?;
    world.settled(namespace, "mesh")?;
    world.operator.borrow_mut().stop()?;
    let result = wait_with_two_running_pods(world, namespace);
    world.operator.borrow_mut().start()?;
    world.admin().run(&["delete", "-n", namespace, "pods,overlaynodes", "--all"])?;
    result
}

fn wait_with_two_running_pods(world: &World, namespace: &str) -> Result<()> {
    let kubectl = |words: &str| world.admin().run(&Vec::from_iter(words.split(' ').chain(["-n", namespace])));
    let set_status = |object: &str, status: Value| {
        kubectl(&format!("patch {object} --subresource=status --type=merge -p {}", json!({ "status": status })))
    };
    for (name, phase) in [("first", "Running"), ("second", "Running"), ("third", "Pending")] {
        let mut pod = pod_with("mesh", "{}")?;
        pod["metadata"]["name"] = name.into();
        world.admin().apply(namespace, &pod.to_string())?;
        set_status(&format!("pod/{name}"), json!({ "phase": phase }))?;
    }
    let version = kubectl("create configmap app -o jsonpath={.metadata.resourceVersion}")?;
    let written = json!({ "name": "app", "target": "conf", "state": "Written", "resourceVersion": version });
    // Neither user may read the operator's Lease, and only the viewer may list pods.
    kubectl("create role minimal --verb=get,list --resource=configmaps,overlaynodes")?;
    kubectl("create rolebinding minimal --role=minimal --user=minimal")?;
    kubectl("create rolebinding viewer --clusterrole=view --user=viewer")?;

    for (user, pods, succeeds, expected) in [
        ("viewer", 1, false, "counted only 1 of the 2 running pods"),
        ("minimal", 1, true, "1 of 1 pods have applied conf\n"),
        ("viewer", 2, true, "2 of 2 pods have applied conf\nnote: 2 of 2 pods have not confirmed conf"),
    ] {
        let file =
            json!({ "key": "conf", "state": "Applied", "pods": pods, "applied": pods, "refused": 0, "unasked": pods });
        set_status("overlaynode/mesh", json!({ "configMaps": [written], "files": [file] }))?;
        let mut command = programs::operator()?;
        command.args(["wait", "cm/app", "-n", namespace, "--timeout=2s"]);
        command.env("KUBECONFIG", world.plane.identity().client(user, "pipelines")?);
        wait::until_text(expected, || {
            let output = command.output()?;
            ensure!(succeeds || !output.status.success(), "{output:?}");
            Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
        })?;
    }
    Ok(())
}
