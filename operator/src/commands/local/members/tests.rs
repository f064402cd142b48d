use std::path::Path;

use super::*;
use crate::commands::local::lifecycle::ProbeResult;
use crate::commands::local::plan::plan;

/// The time of an edit. Every timeout that began with the run has passed by then.
const LATER: Duration = Duration::from_secs(3_600);
const NOBODY: [&str; 0] = [];

/// The daemons of a mesh. Another log format restarts them.
fn daemons(replicas: u32, log_format: &str) -> Vec<Program> {
    let node = serde_json::json!({
        "apiVersion": "overlay.rustyonions.io/v1alpha1",
        "kind": "OverlayNode",
        "metadata": { "namespace": "default", "name": "mesh" },
        "spec": { "replicas": replicas, "logging": { "format": log_format } },
    });
    let nodes = [serde_json::from_value(node).unwrap()];
    let mut port_of = |_: &Path, index: usize| Ok(20_000 + u16::try_from(index).unwrap());
    let daemons = plan(&nodes, &Default::default(), Path::new("/run"), "overlay.local", &mut port_of).unwrap();
    daemons.into_iter().map(Program::Daemon).collect()
}

fn running(replicas: u32) -> Members {
    let mut members = Members::default();
    members.handle_programs(daemons(replicas, "JSON"), Duration::ZERO);
    start_and_become_ready(&mut members);
    members
}

fn start_and_become_ready(members: &mut Members) {
    for member in &mut members.all {
        member.lifecycle.poll_start(LATER);
        member.lifecycle.handle_probe(LATER, ProbeResult::Ready { gauges: None });
    }
}

fn exit(members: &mut Members, id: usize) {
    members.get(id).unwrap().lifecycle.handle_exit(LATER, "stopped".into());
}

fn read_files(members: &mut Members, id: usize) {
    if let Some(member) = members.get(id) {
        let hashes = member.program.daemon().unwrap().hashes.clone();
        member.handle_running_files(&hashes);
    }
}

fn told_to_stop(members: &Members) -> Vec<&str> {
    let told = members.all.iter().filter(|member| matches!(*member.requests.borrow(), Request::Terminate));
    told.map(|member| member.label.as_str()).collect()
}

/// Advances as far as possible while each probe finds so many unpaired objects. Returns the daemons that are told to stop.
fn advance(members: &mut Members, now: Duration, unpaired_objects: u64) -> Vec<&str> {
    for id in 0..members.next_id {
        read_files(members, id);
    }
    // One step each handles an exit, brings the next daemon to the gate, and stops it.
    for _ in 0..3 {
        for gate in members.all.iter_mut().filter_map(Member::gate) {
            gate.handle_probe(now, unpaired_objects);
        }
        members.advance(now);
    }
    told_to_stop(members)
}

#[test]
fn removed_daemons_run_until_the_others_have_read_their_files_or_the_timeout() {
    for is_read in [true, false] {
        let mut members = running(4);
        let old_files = members.all[1].program.daemon().unwrap().hashes.clone();
        members.handle_programs(daemons(2, "JSON"), LATER);
        read_files(&mut members, 0);
        members.all[1].handle_running_files(&old_files);
        members.advance(LATER);
        assert_eq!(told_to_stop(&members), NOBODY);
        if is_read {
            read_files(&mut members, 1);
        }
        members.advance(if is_read { LATER } else { LATER + RELOAD_TIMEOUT });
        assert_eq!(told_to_stop(&members), ["mesh-2", "mesh-3"]);
    }
}

#[test]
fn a_restart_waits_until_the_previous_daemon_is_ready_and_has_the_objects() {
    let mut members = running(2);
    members.handle_programs(daemons(2, "Text"), LATER);
    assert_eq!(advance(&mut members, LATER, 0), ["mesh-1"]);
    exit(&mut members, 1);
    assert_eq!(advance(&mut members, LATER, 0), NOBODY);
    start_and_become_ready(&mut members);
    assert_eq!(advance(&mut members, LATER, 1), NOBODY);
    assert_eq!(advance(&mut members, LATER, 0), ["mesh-0"]);
}

#[test]
fn a_restart_waits_for_added_daemons_until_the_timeout() {
    let mut members = running(1);
    members.handle_programs(daemons(2, "Text"), LATER);
    assert_eq!(advance(&mut members, LATER, 0), NOBODY);
    assert_eq!(advance(&mut members, LATER + READY_TIMEOUT, 0), ["mesh-0"]);
}

#[test]
fn a_daemon_at_the_gate_waits_for_one_that_a_further_edit_removes() {
    let mut members = running(2);
    members.handle_programs(daemons(3, "Text"), LATER);
    start_and_become_ready(&mut members);
    assert_eq!(advance(&mut members, LATER, 1), NOBODY);
    members.handle_programs(daemons(2, "Text"), LATER);
    assert_eq!(advance(&mut members, LATER, 0), ["mesh-2"]);
    exit(&mut members, 2);
    assert_eq!(advance(&mut members, LATER, 0), ["mesh-1"]);
}

#[test]
fn a_daemon_that_has_crashed_restarts_first() {
    let mut members = running(2);
    exit(&mut members, 0);
    members.handle_programs(daemons(2, "Text"), LATER);
    assert_eq!(advance(&mut members, LATER, 0), NOBODY);
    assert!(members.all[0].lifecycle.poll_start(LATER));
}

#[test]
fn a_daemon_restarts_alone_if_the_same_edit_removes_its_peer() {
    for (replicas, log_format, want) in [(1, "Text", 1), (1, "JSON", 0), (2, "Text", 0)] {
        let mut members = running(2);
        members.handle_programs(daemons(replicas, log_format), LATER);
        assert_eq!(members.restarting_alone().count(), want, "{replicas} replicas with {log_format}");
    }
}
