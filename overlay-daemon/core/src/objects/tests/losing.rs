//! The mesh finds out by itself that the object of a value is lost, and never says so of one that exists.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use overlay_protocol::config::ObjectLimits;
use overlay_protocol::object::{Counted, ObjectName, ObjectRecord};

use super::mesh::{LIMITS, Mesh, Shape, at_once, code};
use crate::objects::Purpose;

const SIZE: usize = 70_000;
const SHAPES: [Shape; 3] = [Shape::mesh(3), Shape::mesh(5), Shape::ring(12)];
const DISK: ObjectLimits = ObjectLimits { disk_bytes: 1 << 30, ..LIMITS };

/// How the keepers of an object get out of reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Cut,
    Pause,
    Restart,
}

/// A healthy mesh with one value, and the name of that value's object.
fn with_value(shape: Shape, limits: ObjectLimits) -> (Mesh, ObjectName) {
    let mut mesh = Mesh::new(shape, shape.members.into(), limits);
    for member in 0..shape.members as usize {
        mesh.load_values(member, &[]);
    }
    let name = mesh.write(0, SIZE);
    mesh.run(3_000);
    (mesh, name)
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
        let (mut mesh, name) = with_value(shape, LIMITS);
        let keepers = mesh.keepers(name);
        for keeper in &keepers {
            mesh.kill(*keeper);
        }
        assert_nothing_lost(&mut mesh);
        mesh.start(keepers[0]);
        assert_nothing_lost(&mut mesh);
        mesh.start(keepers[1]);
        assert_found_lost(&mut mesh, name);
    }
}

#[test]
fn a_loss_is_reported_if_the_keepers_were_scaled_away() {
    let (mut mesh, _) = with_value(Shape::mesh(5), LIMITS);
    // Each size is another object. This looks for one that the last two members keep.
    let mut sizes = SIZE + 1..;
    let name = loop {
        let name = mesh.upload(4, sizes.next().unwrap());
        if mesh.keepers(name) == [3, 4] {
            break name;
        }
    };
    mesh.set(name, None);
    mesh.run(3_000);
    for keeper in [3, 4] {
        mesh.kill(keeper);
    }
    mesh.shrink(3);
    assert_found_lost(&mut mesh, name);
}

#[test]
fn a_loss_is_reported_if_the_object_was_removed_before_its_value_came() {
    for shape in SHAPES {
        let (mut mesh, _) = with_value(shape, LIMITS);
        let name = mesh.put(0, SIZE + 1);
        mesh.request(1, Purpose::Remove(name)).unwrap();
        assert_nothing_lost(&mut mesh);
        mesh.set(name, None);
        assert_found_lost(&mut mesh, name);
    }
}

#[test]
fn an_object_cannot_be_removed_from_its_upload_until_its_value_ends() {
    for shape in SHAPES {
        let (mut mesh, _) = with_value(shape, LIMITS);
        let name = mesh.upload(0, SIZE + 1);
        let remover = mesh.non_keeper(name);
        let keeper = mesh.keepers(name)[0];
        assert_eq!(code(mesh.request(keeper, Purpose::Remove(name))), 503, "{shape:?}");
        // With a cached copy, a daemon can't tell that a value is on its way.
        assert!(mesh.is_readable(remover, name));
        assert_eq!(code(mesh.request(remover, Purpose::Remove(name))), 200, "{shape:?}");
        mesh.run(3_000);
        mesh.set(name, None);
        mesh.run(3_000);
        assert_eq!(code(mesh.request(remover, Purpose::Remove(name))), 409, "{shape:?}");
        assert!(mesh.is_readable(remover, name));

        mesh.delete(name);
        mesh.run(3_000);
        assert_eq!(code(mesh.request(remover, Purpose::Remove(name))), 200, "{shape:?}");
        assert_nothing_lost(&mut mesh);
        assert_eq!(code(mesh.request(0, Purpose::Has(name))), 404, "{shape:?}");
    }
}

#[test]
fn a_removal_at_a_daemon_that_lacks_the_value_loses_nothing() {
    for shape in SHAPES {
        let (mut mesh, _) = with_value(shape, DISK);
        let name = mesh.put(0, SIZE + 1);
        let remover = mesh.non_keeper(name);
        let keepers = mesh.keepers(name);
        for &keeper in &keepers {
            mesh.name_at(keeper, &[name]);
        }
        mesh.run(3_000);
        assert_eq!(code(mesh.request(remover, Purpose::Remove(name))), 200, "{shape:?}");
        mesh.run(3_000);

        mesh.set(name, None);
        assert_nothing_lost(&mut mesh);
        assert!(mesh.is_readable(remover, name), "{shape:?}");
        // The removal is told again to the keepers, which have not loaded their values yet.
        mesh.crash_and_restart(keepers);
        assert_nothing_lost(&mut mesh);
        assert!(mesh.is_readable(remover, name), "{shape:?}");
    }
}

#[test]
#[ignore = "takes long: tests/run cores"]
fn an_object_that_is_out_of_reach_is_unavailable_and_not_lost() {
    for shape in SHAPES {
        for fault in [Fault::Cut, Fault::Pause, Fault::Restart] {
            let (mut mesh, name) = with_value(shape, DISK);
            let keepers = mesh.keepers(name);
            let reader = mesh.non_keeper(name);
            for keeper in &keepers {
                match fault {
                    Fault::Cut => mesh.disconnect(*keeper),
                    Fault::Pause => {
                        mesh.paused.insert(*keeper);
                    }
                    Fault::Restart => mesh.kill(*keeper),
                }
            }
            // Each daemon gets the value anew, which makes it look for the object.
            for member in mesh.running() {
                mesh.load_values(member, &[name]);
            }
            assert_eq!(code(mesh.request(reader, Purpose::Get(name))), 503, "{fault:?} in {shape:?}");
            if fault != Fault::Pause && shape.members == 5 {
                assert_eq!(code(mesh.request(reader, Purpose::Claim(name))), 404, "a writer can upload it again");
            }
            assert_nothing_lost(&mut mesh);
            mesh.paused.clear();
            if fault != Fault::Pause {
                for &keeper in &keepers {
                    mesh.crash_and_restart([keeper]);
                }
            }
            assert_nothing_lost(&mut mesh);
            assert!(mesh.is_readable(reader, name));
        }
    }
}

#[test]
fn one_bulk_census_that_misses_an_object_is_not_believed() {
    let (mut mesh, name) = with_value(Shape::mesh(3), LIMITS);
    let asker = mesh.non_keeper(name);
    // All answers to the first bulk census say that nobody has the object.
    let mut first_call = None;
    mesh.tamper = Some(Box::new(move |_, record| {
        let ObjectRecord::Present(call, ..) = record else { return at_once(record) };
        let first_call = *first_call.get_or_insert(call);
        if call == first_call {
            at_once(ObjectRecord::Present(call, Counted::All, Vec::new()))
        } else {
            at_once(record)
        }
    }));
    mesh.load_values(asker, &[name]);
    assert_nothing_lost(&mut mesh);
}

#[test]
fn thousands_of_values_cost_a_few_records_after_a_fault_and_none_otherwise() {
    let (mut mesh, name) = with_value(Shape::mesh(5), LIMITS);
    let calls = Rc::new(Cell::new(0));
    let counter = Rc::clone(&calls);
    mesh.tamper = Some(Box::new(move |_, record| {
        if matches!(record, ObjectRecord::BulkCensus(..)) {
            counter.set(counter.get() + 1);
        }
        at_once(record)
    }));
    mesh.run(120_000);
    assert_eq!(calls.get(), 0);

    let missing: Vec<_> = (0..3_000_u32).map(|number| ObjectName::of(&number.to_be_bytes())).collect();
    let mut all_names = missing.clone();
    all_names.push(name);
    mesh.load_values(3, &all_names);
    mesh.until("all are reported", 5_000, |mesh| mesh.lost.len() >= missing.len());
    assert_eq!(mesh.lost, missing.into_iter().collect());
    // Two rounds of six calls, each of which crosses the ten peer streams at most once in each direction.
    assert!((1..=2 * 6 * 20).contains(&calls.get()), "{}", calls.get());
}
