use super::*;
use crate::mesh::rolling::testing::{
    Daemon, default_value_settings, down, mesh, ready, starting, terminating, unready, values,
};

/// The risk of replacing the first of these daemons.
fn replacement_risk(daemons: &[Daemon], settings: &ValueSettings) -> Option<Risk> {
    ValueGate { members: &mesh(daemons), replicas: daemons.len(), settings }.check_replacement(0)
}

fn eviction_risk(daemons: &[Daemon], settings: &ValueSettings) -> Option<Risk> {
    ValueGate { members: &mesh(daemons), replicas: daemons.len(), settings }.check_evictions()
}

/// [`replacement_risk`] in a mesh with the default settings.
fn risk(daemons: &[Daemon]) -> Option<Risk> {
    replacement_risk(daemons, &default_value_settings())
}

fn no_other_copy() -> Option<Risk> {
    Some(Risk::NoOtherCopy { holder: "m-0".into() })
}

#[test]
fn a_single_daemon_is_replaced_only_if_it_has_no_values_without_a_source() {
    let single = ready().sessions(0);
    let no_other_daemon = Some(Risk::NoOtherDaemon { holder: "m-0".into() });
    assert_eq!(risk(&[single.values(values::all())]), no_other_daemon);
    assert_eq!(risk(&[single.values(values::with_source())]), None);
    assert_eq!(risk(&[single.values(values::empty())]), None);
}

#[test]
fn a_daemon_with_values_is_replaced_while_another_has_them_all() {
    let holder = ready().sessions(1).values(values::all());
    assert_eq!(risk(&[holder, holder]), None);
    assert_eq!(risk(&[holder, unready().sessions(1).values(values::all())]), None);
    // The latest write is still on its way to the other daemon.
    assert_eq!(risk(&[holder, ready().sessions(1).values(values::all_but_one())]), None);
}

#[test]
fn a_daemon_with_values_is_not_replaced_while_the_other_may_lack_some() {
    let holder = ready().sessions(1).values(values::all());
    let other = ready().sessions(1);
    assert_eq!(risk(&[holder, starting().sessions(1).values(values::loading())]), no_other_copy());
    assert_eq!(risk(&[holder, other.values(values::not_current())]), no_other_copy());
    assert_eq!(risk(&[holder, other.values(values::empty())]), no_other_copy());
    assert_eq!(risk(&[holder.sessions(0), down()]), no_other_copy());
    assert_eq!(risk(&[holder, other.silent()]), no_other_copy());
}

#[test]
fn counts_decide_between_daemons_that_are_cut_off() {
    let cut_off = ready().sessions(0).values(values::all());
    assert_eq!(risk(&[cut_off, cut_off.values(values::all_but_one())]), no_other_copy());
    assert_eq!(risk(&[cut_off, cut_off]), None);
}

#[test]
fn counts_decide_between_daemons_that_may_have_different_tenants() {
    let holder = ready().sessions(1).values(values::all());
    assert_eq!(risk(&[holder, holder.reconfigured().values(values::all_but_one())]), no_other_copy());
    assert_eq!(risk(&[holder, holder.reconfigured()]), None);
}

#[test]
fn a_daemon_that_has_dropped_values_is_no_copy() {
    let holder = ready().sessions(1).values(values::all());
    let full = ready().sessions(1).values(values::some_dropped());
    assert_eq!(risk(&[holder, full]), Some(Risk::DroppedElsewhere { holder: "m-0".into() }));
    assert_eq!(risk(&[holder.sessions(2), full.sessions(2), holder.sessions(2)]), None);
}

#[test]
fn a_new_daemon_needs_room_for_values_without_a_source() {
    // Each daemon has 10 values, which take 2,000 bytes.
    for (report, max_keys, memory_bytes, field_to_raise) in [
        (values::all(), 7, 1_400, None),
        (values::all(), 6, 1_400, Some("maxKeys")),
        (values::all(), 7, 1_300, Some("values.memory")),
        (values::with_source(), 1, 1, None),
    ] {
        let daemons = [ready().sessions(1).values(report); 2];
        let limits = ValueLimits { max_keys, memory_bytes, ..default_value_settings().limits };
        let settings = ValueSettings { limits, has_static_peers: false };
        for risk in [replacement_risk(&daemons, &settings), eviction_risk(&daemons, &settings)] {
            match field_to_raise {
                Some(field) => assert!(risk.unwrap().to_string().contains(field)),
                None => assert_eq!(risk, None, "{max_keys} keys, {memory_bytes} bytes"),
            }
        }
    }
}

#[test]
fn unready_daemons_may_go_together_only_if_a_ready_one_has_their_values() {
    let is_at_risk = |daemons: &[Daemon]| eviction_risk(daemons, &default_value_settings()).is_some();
    let overloaded = unready().sessions(2).values(values::all());
    assert!(is_at_risk(&[overloaded; 3]));
    assert!(is_at_risk(&[overloaded, overloaded, ready().sessions(2).values(values::loading())]));
    assert!(!is_at_risk(&[overloaded, overloaded, ready().sessions(2).values(values::all())]));
    assert!(!is_at_risk(&[overloaded.values(values::with_source()); 3]));
}

#[test]
fn a_static_peer_has_the_values_of_a_daemon_that_is_in_sync_with_it() {
    let with_static_peers = ValueSettings { has_static_peers: true, ..default_value_settings() };
    let is_at_risk = |daemons: &[Daemon]| replacement_risk(daemons, &with_static_peers).is_some();
    let holder = ready().sessions(1).values(values::all());
    assert!(!is_at_risk(&[holder]));
    assert!(is_at_risk(&[holder.sessions(0)]));
    assert!(is_at_risk(&[holder.values(values::not_current())]));
    // The session may be with the terminating daemon.
    assert!(is_at_risk(&[holder, terminating()]));
    // Without static peers, the session can only be with a daemon that a scale-down has removed.
    assert!(risk(&[holder]).is_some());
}
