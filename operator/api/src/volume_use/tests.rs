use serde_json::json;

use super::*;

const NONE: Safeguards = Safeguards { has_rollout: false, can_refuse: false };
const NOTIFY: Safeguards = Safeguards { has_rollout: false, can_refuse: true };
const ROLLOUT: Safeguards = Safeguards { has_rollout: true, can_refuse: true };

fn plain() -> Takeover {
    Takeover { entry: 0, config_map: "app".into(), original: "app".into(), template_list: None, mount_path: None }
}

fn stable() -> Takeover {
    Takeover { original: "copy".into(), ..plain() }
}

fn latest() -> Takeover {
    Takeover { template_list: Some("list".into()), ..stable() }
}

/// A pod that was created with this takeover.
fn pod(takeover: &Takeover) -> Value {
    let mut volumes = vec![
        json!({ "name": files_volume(0) }),
        json!({ "name": kubelet_volume(0), "configMap": { "name": takeover.original } }),
    ];
    if takeover.template_list.is_some() {
        volumes.push(json!({ "name": latest_volume(0), "configMap": { "name": "app" } }));
    }
    let mounts: Vec<_> = volumes.iter().map(|volume| json!({ "name": volume["name"] })).collect();
    json!({ "spec": {
        "initContainers": [{ "name": "overlay-files", "restartPolicy": "Always", "volumeMounts": mounts }, {}],
        "containers": [{
            "name": "app", "readinessProbe": {}, "volumeMounts": [{ "name": files_volume(0), "mountPath": "/etc/app" }],
        }],
        "volumes": volumes,
    }})
}

/// An empty `expected` means no warning.
#[track_caller]
fn assert_warns(warnings: &[Warning], expected: &str) {
    let warnings: Vec<String> = warnings.iter().map(Warning::to_string).collect();
    assert_eq!(warnings.is_empty(), expected.is_empty(), "{expected}: {warnings:?}");
    assert!(warnings.concat().contains(expected), "{expected}: {warnings:?}");
}

#[test]
fn a_pod_of_version_0_4_sees_its_files() {
    let node: Value =
        serde_json::from_str(include_str!("../../../../tests/fixtures/releases/0.4.0/overlaynode.json")).unwrap();
    let files = &node["status"]["sidecar"]["applications"][0]["files"];
    let mut pod = json!({ "spec": { "initContainers": [files["container"]], "volumes": files["volumes"] } });
    assert!(VolumeUse::of(&pod, 0, None, NONE).is_unmounted);
    pod["spec"]["containers"] = json!([{ "name": "app", "volumeMounts": files["volumeMounts"] }]);
    assert_eq!(VolumeUse::of(&pod, 0, None, NONE), VolumeUse::default());
}

#[test]
fn a_pod_with_other_volumes_than_a_new_one_needs_a_restart() {
    for (then, now, safeguards, expected) in [
        (latest(), latest(), ROLLOUT, ""),
        (stable(), stable(), ROLLOUT, ""),
        (stable(), latest(), ROLLOUT, "newTemplates was changed"),
        (latest(), stable(), ROLLOUT, "newTemplates was changed"),
        (plain(), stable(), ROLLOUT, "before the stable copy existed"),
        (latest(), plain(), NONE, "started before rollout or"),
        // The copy is missing for now.
        (stable(), plain(), ROLLOUT, ""),
    ] {
        assert_warns(&VolumeUse::of(&pod(&then), 0, Some(&now), safeguards).warnings, expected);
    }
}

#[test]
fn an_init_container_reads_only_at_the_start_unless_it_is_a_sidecar() {
    for takeover in [stable(), latest()] {
        let is_read_only_at_start = |pod: &Value| VolumeUse::of(pod, 0, Some(&takeover), ROLLOUT).is_read_only_at_start;
        let mut pod = pod(&takeover);
        pod["spec"]["initContainers"][1] = pod["spec"]["containers"][0].clone();
        assert!(!is_read_only_at_start(&pod));
        pod["spec"]["containers"][0] = json!({});
        assert!(is_read_only_at_start(&pod));
        pod["spec"]["initContainers"][1]["restartPolicy"] = "Always".into();
        assert!(!is_read_only_at_start(&pod));
        pod["spec"]["initContainers"][1] = json!({});
        assert!(!is_read_only_at_start(&pod));
    }
}

/// The warnings for a pod with these settings.
fn warnings_for([rollout, reload, probe, checksum]: [&str; 4]) -> Vec<Warning> {
    let takeover = match rollout {
        "Stable" => stable(),
        "Latest" => latest(),
        _ => plain(),
    };
    let mut pod = pod(&takeover);
    // The signal of the second item must not count for the first.
    let entries = json!([{ reload: {} }, { "signal": {} }]);
    pod["spec"]["initContainers"][0]["command"] = json!(["follow", "--entries", entries.to_string()]);
    if probe == "yes" {
        pod["spec"]["containers"][0]["readinessProbe"]["exec"]["command"] = json!(["check", "/etc/app/conf"]);
    }
    if checksum == "yes" {
        pod["metadata"]["annotations"]["checksum/config"] = "5ea88f16".into();
    }
    let safeguards = Safeguards { has_rollout: rollout != "off", can_refuse: reload == "notify" };
    VolumeUse::of(&pod, 0, Some(&takeover), safeguards).warnings
}

#[test]
fn each_kind_of_setup_gets_its_advice() {
    for (setup, expected) in [
        (["Stable", "notify", "no", "no"], ""),
        (["Stable", "signal", "yes", "no"], ""),
        (["Latest", "signal", "no", "no"], "use notify in files, or check the files"),
        (["off", "notify", "yes", "yes"], "turn rollout on, or remove that check from the probe"),
        (["off", "signal", "no", "no"], ""),
        (["off", "notify", "no", "yes"], "turn it off"),
        (["off", "neither", "no", "yes"], "keep it, unless"),
        (["off", "signal", "no", "yes"], "keep it, and remove signal"),
        (["Latest", "signal", "no", "yes"], "keep it, and remove signal"),
        (["Stable", "signal", "yes", "yes"], "turn it off"),
        (["Stable", "neither", "no", "yes"], "keep it, and set rollout.newTemplates to Latest"),
        (["Stable", "signal", "no", "yes"], "set rollout.newTemplates to Latest, and remove signal"),
        (["Latest", "neither", "no", "yes"], ""),
        (["Latest", "signal", "yes", "yes"], ""),
    ] {
        assert_warns(&warnings_for(setup), expected);
    }
}

#[test]
fn a_checksum_stays_while_a_change_needs_a_restart() {
    for (takeover, safeguards, expected) in
        [(plain(), NOTIFY, "keep it for as long as"), (stable(), ROLLOUT, "keep it, and set rollout.newTemplates")]
    {
        let mut pod = pod(&takeover);
        pod["metadata"]["annotations"]["checksum/config"] = "5ea88f16".into();
        pod["spec"]["containers"][0]["envFrom"] = json!([{ "configMapRef": { "name": "app" } }]);
        assert_warns(&VolumeUse::of(&pod, 0, Some(&takeover), safeguards).warnings, expected);
    }
}

#[test]
fn a_probe_that_only_reads_a_file_hides_no_need_for_the_checksum() {
    let mut pod = pod(&plain());
    pod["metadata"]["annotations"]["checksum/config"] = "5ea88f16".into();
    pod["spec"]["containers"][0]["envFrom"] = json!([{ "configMapRef": { "name": "app" } }]);
    pod["spec"]["containers"][0]["readinessProbe"]["exec"]["command"] = json!(["curl", "--cacert", "/etc/app/ca.crt"]);
    let warnings = VolumeUse::of(&pod, 0, Some(&plain()), NONE).warnings;
    assert_warns(&warnings, "if it checks a file that you change");
    assert_warns(&warnings, "keep it for as long as");
}

#[test]
fn a_liveness_probe_of_a_mount_path_needs_a_rollout_too_except_in_a_job() {
    let mut pod = pod(&plain());
    pod["spec"]["containers"][0]["livenessProbe"]["exec"]["command"] = json!(["check", "/etc/app/conf"]);
    assert_warns(&VolumeUse::of(&pod, 0, None, NONE).warnings, "but no rollout");
    pod["spec"]["restartPolicy"] = "Never".into();
    assert_warns(&VolumeUse::of(&pod, 0, None, NONE).warnings, "");
}

#[test]
fn a_program_confirms_a_version_by_notify_or_by_a_probe_of_its_files() {
    for (command, can_refuse, expected) in [
        ("true", false, "does not confirm"),
        ("true", true, ""),
        ("haproxy -c -f /etc/app/haproxy.cfg", false, ""),
        ("check --folder='/etc/app'", false, ""),
        ("cat /etc/application", false, "does not confirm"),
        ("/etc/app/ping.sh", false, "does not confirm"),
    ] {
        let mut pod = pod(&latest());
        pod["spec"]["containers"][0]["readinessProbe"]["exec"]["command"] = json!(["sh", "-c", command]);
        let safeguards = Safeguards { has_rollout: true, can_refuse };
        assert_warns(&VolumeUse::of(&pod, 0, Some(&latest()), safeguards).warnings, expected);
        pod["metadata"]["annotations"]["checksum/config"] = "5ea88f16".into();
        assert_warns(&VolumeUse::of(&pod, 0, Some(&latest()), safeguards).warnings, "");
    }
}

#[test]
fn a_mount_without_a_mount_point_is_named() {
    let settings = r#"[{"entry":0,"volume":{"mountPoints":["$$known/"]}}]"#;
    for (settings, path, expected) in [
        (settings, "/etc/app/$known", ""),
        (settings, "/etc/application", ""),
        (settings, "/etc/app/secrets", "mounts /etc/app/secrets within"),
        ("[]", "/etc/app/secrets", "change mountPath"),
    ] {
        let mut pod = pod(&plain());
        pod["spec"]["initContainers"][0]["env"] = json!([{ "name": "OVERLAY_TAKEOVERS", "value": settings }]);
        pod["spec"]["containers"][0]["volumeMounts"]
            .as_array_mut()
            .unwrap()
            .push(json!({ "name": "late", "mountPath": path }));
        assert_warns(&VolumeUse::of(&pod, 0, Some(&plain()), NONE).warnings, expected);
    }
}
