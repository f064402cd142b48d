//! Two short cases, which CI runs.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_protocol::counts::Cause;
use overlay_tests::http;
use overlay_tests::network::Host;

use super::applications::lock;
use super::history::Content;
use super::mesh::{gauge, service};
use super::world::World;

const TOPIC: &str = "revocations";
/// A subscription that may lack a message of this age says that it is not current.
const PROMISE: Duration = Duration::from_secs(10);

fn partitioned() -> Content {
    Content::NotCurrent { reason: "partition".to_owned() }
}

#[test]
fn a_subscriber_is_told_of_a_partition_and_then_gets_what_it_missed() -> Result<()> {
    World::run(|world| {
        let [a, b, c, d, e] = world.mesh.daemons;
        let near = world.mesh.add_sidecar(&[a])?;
        let far = world.mesh.add_sidecar(&[c, d, e])?;
        world.subscribe(far, &[TOPIC])?;
        wait_for_monitoring(world, far, false)?;
        let logged = world.mesh.process(far)?.log().len();

        world.say("two daemons are cut off, and accept the only message of a publisher");
        world.mesh.network.cut(&[a, b], &[c, d, e])?;
        let message = world.publisher(near, TOPIC).publish()?;
        ensure_doubt_within_promise(world, far)?;
        world.wait_for_state(&partitioned())?;
        wait_for_monitoring(world, far, true)?;
        world.wait_until_true("the sidecar to log it", |world| {
            let log = world.mesh.process(far)?.log();
            Ok(["not current", Cause::Partition.detail()].iter().any(|text| log[logged..].contains(text)))
        })?;

        world.say("the subscriber reconnects");
        world.subscribers[0].connect(service(far))?;
        world.wait_for_state(&partitioned())?;
        ensure!(!world.subscribers[0].has(message), "the message has crossed the cut");

        world.say("the network heals");
        world.mesh.network.heal()?;
        world.wait_for_message(message)?;
        world.wait_for_state(&Content::Current)?;
        wait_for_monitoring(world, far, false)?;

        // A repetition or a gap would come before this message.
        world.publisher(near, TOPIC).publish()?;
        let counts = world.settle()?.remove(0);
        ensure!((counts.delivered, counts.reported, counts.gaps) == (3, 0, 0), "{counts:?}");
        ensure_counted_position(world)
    })
}

#[test]
fn a_sidecar_leaves_an_isolated_daemon_and_reports_a_message_that_died_with_its_holders() -> Result<()> {
    World::run(|world| {
        let [a, b, c, d, e] = world.mesh.daemons;
        let near = world.mesh.add_sidecar(&[a])?;
        let far = world.mesh.add_sidecar(&[e])?;
        world.subscribe(far, &[TOPIC])?;
        let mut publisher = world.publisher(near, TOPIC);
        world.wait_for_message(publisher.publish()?)?;

        world.say("the subscriber's daemon is isolated");
        world.mesh.route(far, &[c, d, e])?;
        world.mesh.network.cut(&[e], &[a, b, c, d])?;
        // Only another daemon can deliver this.
        world.wait_for_message(publisher.publish()?)?;
        world.wait_for_state(&Content::Current)?;
        world.wait_until_true("the daemon's gauge", |_| Ok(gauge(e, "overlay_not_current", "isolated")? == 1.0))?;
        world.mesh.network.heal()?;
        let counts = world.settle()?.remove(0);
        ensure!((counts.delivered, counts.gaps) == (2, 0), "{counts:?}");

        world.say("two daemons are cut off, accept a message, and lose power");
        world.mesh.network.cut(&[a, b], &[c, d, e])?;
        publisher.publish()?;
        world.allow_gaps();
        [a, b].into_iter().try_for_each(|holder| world.mesh.power_cycle(holder))?;
        world.wait_for_state(&partitioned())?;

        world.say("they start again");
        world.mesh.network.heal()?;
        [a, b].into_iter().try_for_each(|holder| world.mesh.launch(holder))?;
        // The publisher sends nothing before the gap has come, since its next message would reveal the loss.
        world.settle()?;
        world.wait_for_message(publisher.publish()?)?;
        let counts = world.settle()?.remove(0);
        ensure!((counts.delivered, counts.reported) == (3, 1), "{counts:?}");
        ensure_counted_position(world)
    })
}

/// Checks that the subscription is in doubt [`PROMISE`] from now. The doubt must come before a message that is sent at
/// that time through its own sidecar. A slow machine delays both alike, so the check needs no margin.
fn ensure_doubt_within_promise(world: &mut World, sidecar: Host) -> Result<()> {
    let due = world.now() + PROMISE;
    world.wait_until_true("the promised time", |world| Ok(world.now() >= due))?;
    let later = world.publisher(sidecar, TOPIC).publish()?;
    world.wait_for_message(later)?;
    let state = world.subscribers[0].state();
    ensure!(matches!(state, Some(Content::NotCurrent { .. })), "after {PROMISE:?}, the state is {state:?}");
    Ok(())
}

/// Waits until the sidecar's `/readyz`, its gauge and that of each daemon agree on whether there is a partition.
fn wait_for_monitoring(world: &mut World, sidecar: Host, is_partitioned: bool) -> Result<()> {
    let (status, value) = if is_partitioned { (503, 1.0) } else { (200, 0.0) };
    world.wait_until_true(&format!("/readyz of the sidecar to answer {status}"), |_| {
        Ok(http::get(service(sidecar), "/readyz")?.status == status)
    })?;
    let daemons = world.mesh.daemons.map(|daemon| (daemon, "overlay_not_current"));
    for (host, name) in daemons.into_iter().chain([(sidecar, "overlay_sidecar_subscriptions_not_current")]) {
        let what = format!("{name} of {host:?} to be {value}");
        world.wait_until_true(&what, |_| Ok(gauge(host, name, "partition")? == value))?;
    }
    Ok(())
}

fn ensure_counted_position(world: &World) -> Result<()> {
    let last = lock(&world.subscribers[0].events).last().cloned();
    ensure!(last.as_ref().is_some_and(|event| event.position.starts_with("v2.")), "{last:?}");
    Ok(())
}
