//! The mesh finds out by itself that the object of a value is lost, and never says so of one that exists.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use super::mesh::{LIMITS, Mesh, code};
use crate::config::ObjectLimits;
use crate::object::{Counted, ObjectName, ObjectRecord};
use crate::transfer::Purpose;

const SIZE: usize = 70_000;
const SHAPES: [(u32, u32); 3] = [(3, 6), (5, 6), (12, 2)];
const DISK: ObjectLimits = ObjectLimits { disk_bytes: 1 << 30, ..LIMITS };

/// A mesh in which all is well with one value.
fn with_value(shape: (u32, u32), limits: ObjectLimits) -> (Mesh, ObjectName, Vec<usize>) {
    let mut mesh = Mesh::new(shape, shape.0.into(), limits);
    (0..shape.0 as usize).for_each(|member| mesh.load_values(member, &[]));
    let name = mesh.write(0, SIZE);
    mesh.run(3_000);
    let keepers = mesh.keepers(name);
    (mesh, name, keepers)
}

#[track_caller]
fn assert_found_lost(mesh: &mut Mesh, name: ObjectName) {
    mesh.until("the loss is reported", 5_000, |mesh| !mesh.lost.is_empty());
    assert_eq!(mesh.lost, BTreeSet::from([name]));
}

#[track_caller]
fn assert_nothing_lost(mesh: &mut Mesh) {
    mesh.run(30_000);
    assert_eq!(mesh.lost, BTreeSet::new());
}

#[test]
fn a_loss_is_reported_once_the_crashed_keepers_are_back() {
    for shape in SHAPES {
        let (mut mesh, name, keepers) = with_value(shape, LIMITS);
        keepers.iter().for_each(|keeper| mesh.kill(*keeper));
        assert_nothing_lost(&mut mesh);
        mesh.start(keepers[0]);
        assert_nothing_lost(&mut mesh);
        mesh.start(keepers[1]);
        assert_found_lost(&mut mesh, name);
    }
}

#[test]
fn a_loss_is_reported_if_the_keepers_were_scaled_away() {
    let (mut mesh, ..) = with_value((5, 6), LIMITS);
    let mut sizes = SIZE + 1..;
    let name = loop {
        let name = mesh.upload(4, sizes.next().unwrap());
        if mesh.keepers(name) == [3, 4] {
            break name;
        }
    };
    mesh.set(name, None);
    mesh.run(3_000);
    [3, 4].into_iter().for_each(|keeper| mesh.kill(keeper));
    mesh.shrink(3);
    assert_found_lost(&mut mesh, name);
}

#[test]
fn a_removal_is_reported_also_if_it_comes_before_the_value() {
    for shape in SHAPES {
        let (mut mesh, name, _) = with_value(shape, LIMITS);
        mesh.request(1, Purpose::Remove(name)).unwrap();
        assert_found_lost(&mut mesh, name);
        mesh.delete(name);
        mesh.lost.clear();

        let name = mesh.upload(0, SIZE + 1);
        mesh.request(1, Purpose::Remove(name)).unwrap();
        assert_nothing_lost(&mut mesh);
        mesh.set(name, None);
        assert_found_lost(&mut mesh, name);
    }
}

#[test]
fn an_object_that_is_out_of_reach_is_unavailable_and_not_lost() {
    for shape in SHAPES {
        for fault in ["cut", "pause", "restart"] {
            let (mut mesh, name, keepers) = with_value(shape, DISK);
            let reader = (0..).find(|member| !keepers.contains(member)).unwrap();
            for keeper in &keepers {
                match fault {
                    "cut" => mesh.disconnect(*keeper),
                    "pause" => drop(mesh.paused.insert(*keeper)),
                    _ => mesh.kill(*keeper),
                }
            }
            // Each daemon has a reason to look for it.
            mesh.running().into_iter().for_each(|member| mesh.load_values(member, &[name]));
            assert_eq!(code(mesh.request(reader, Purpose::Get(name))), 503, "{fault} in {shape:?}");
            if fault != "pause" && shape.0 == 5 {
                assert_eq!(code(mesh.request(reader, Purpose::Claim(name))), 404, "a writer can upload it again");
            }
            assert_nothing_lost(&mut mesh);
            mesh.paused.clear();
            for keeper in keepers.iter().filter(|_| fault != "pause") {
                mesh.kill(*keeper);
                mesh.start(*keeper);
            }
            assert_nothing_lost(&mut mesh);
            assert!(mesh.is_readable(reader, name));
        }
    }
}

#[test]
fn one_roll_call_that_misses_an_object_is_not_believed() {
    let (mut mesh, name, keepers) = with_value((3, 6), LIMITS);
    let asker = (0..).find(|member| !keepers.contains(member)).unwrap();
    let mut first = None;
    mesh.tamper = Some(Box::new(move |_, record| match record {
        ObjectRecord::Present(id, ..) if *first.get_or_insert(id) == id => {
            vec![(0, ObjectRecord::Present(id, Counted::All, Vec::new()))]
        }
        record => vec![(0, record)],
    }));
    mesh.load_values(asker, &[name]);
    assert_nothing_lost(&mut mesh);
}

#[test]
fn nothing_is_reported_while_a_daemon_of_version_0_3_may_have_the_object() {
    let (mut mesh, name, keepers) = with_value((5, 6), LIMITS);
    for keeper in keepers {
        mesh.older.insert(keeper);
        mesh.disconnect(keeper);
        mesh.connect(keeper);
    }
    assert_nothing_lost(&mut mesh);
    assert_eq!(mesh.keepers(name).len(), 2);
}

#[test]
fn thousands_of_values_cost_a_few_records_after_a_fault_and_none_otherwise() {
    let (mut mesh, name, _) = with_value((5, 6), LIMITS);
    let calls = Rc::new(Cell::new(0));
    let counter = Rc::clone(&calls);
    mesh.tamper = Some(Box::new(move |_, record| {
        counter.set(counter.get() + u32::from(matches!(record, ObjectRecord::RollCall(..))));
        vec![(0, record)]
    }));
    mesh.run(120_000);
    assert_eq!(calls.get(), 0);

    let names: Vec<_> = (0..3_000_u32).map(|number| ObjectName::of(&number.to_be_bytes())).collect();
    mesh.load_values(3, &[&names[..], &[name]].concat());
    mesh.until("all are reported", 5_000, |mesh| mesh.lost.len() >= names.len());
    assert_eq!(mesh.lost, names.into_iter().collect());
    // Two rounds of six calls, each of which crosses the ten links at most once in each direction.
    assert!((1..=2 * 6 * 20).contains(&calls.get()), "{}", calls.get());
}
