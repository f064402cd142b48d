//! The backup of each release restores every value that it has saved.

use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_tests::local_mesh::{Mesh, one_mesh};
use overlay_tests::programs::recorded;
use overlay_tests::{objects, profile};
use serde_json::Value;

/// The lines of `value list -o json`, without what a new write changes.
fn contents(list: &str) -> Result<Vec<Value>> {
    let mut values = Vec::new();
    for line in list.lines() {
        let mut value: Value = serde_json::from_str(line)?;
        let members = value.as_object_mut().context("no object")?;
        members.retain(|name, _| !["version", "time", "expires"].contains(&name.as_str()));
        values.push(value);
    }
    Ok(values)
}

#[test]
fn a_recorded_backup_is_restored_whole() -> Result<()> {
    for recording in recorded("backup")? {
        let mesh = Mesh::start(&one_mesh("mesh", profile::primary(), "replicas: 1"))?;
        let socket = mesh.ready()?.swap_remove(0).socket;
        let run = |arguments: &[&str]| objects::output(objects::command(&socket, arguments)?.current_dir(&recording));
        run(&["value", "restore", "saved/*", "backup.tar"])?;

        let saved = contents(&fs::read_to_string(recording.join("list.ndjson"))?)?;
        assert_eq!(contents(&run(&["value", "list", "saved/*", "--output", "json"])?)?, saved);
        let large: Vec<&str> = saved.iter().filter_map(|value| value["object"].as_str()).collect();
        ensure!(!large.is_empty(), "{} has no large value", recording.display());
        for name in large {
            objects::get(&socket, name.parse()?)?;
        }
    }
    Ok(())
}
