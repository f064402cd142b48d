//! Compares what a daemon counts for each kind of record with what the kernel counts for it. A new field, table or
//! allocator that makes the daemon's count false fails here.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, ensure};
use overlay_protocol::codec;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{CHUNK_BYTES, Flags};
use overlay_protocol::record::Publish;
use overlay_tests::daemon::Daemon;
use overlay_tests::files::replace;
use overlay_tests::oap::{self, TlsClient};
use overlay_tests::wait::{self, Poll};

use crate::MIB;
use crate::container::Container;
use crate::programs::{Sidecar, confined_daemon, recommended_container};
use crate::publisher::Publisher;
use crate::sessions::{Dialer, FIRST_STREAM};
use crate::stored::{KEYS_IN_A_BATCH, batch_of_values, content};

/// The kernel may count this much more. The container's eighth beside the budget covers that.
const MAX_UNCOUNTED_PERCENT: usize = 10;
/// A daemon that counted much more than it takes would refuse work without need.
const MAX_OVERCOUNTED_FACTOR: usize = 2;
/// The first requests of a kind fill caches and stacks, which belong to no record.
const WARM_UP_BYTES: usize = 2 * MIB;

/// Lets `create` add a number of `records` to an empty daemon, and compares both accounts while its result lives.
fn compare<T>(kind: &str, records: usize, create: impl FnOnce(&Daemon, &Dialer) -> Result<T>) -> Result<()> {
    Container::run(recommended_container(Profile::Macronode)?, |container| {
        let daemon = confined_daemon(container, Profile::Macronode)?;
        let dialer = Dialer::new(&daemon)?;
        let taken_before = container.cgroup.usage()?.total();
        let _held = create(&daemon, &dialer)?;

        // The allocator returns free pages to the kernel after five seconds.
        let figures = wait::until(&format!("both accounts of {kind} to agree"), || {
            let counted = daemon.metric("overlay_memory_bytes")? as usize;
            let taken = container.cgroup.usage()?.total().saturating_sub(taken_before);
            let is_enough = taken <= counted + counted * MAX_UNCOUNTED_PERCENT / 100 + WARM_UP_BYTES;
            let is_measurable = counted > 5 * WARM_UP_BYTES;
            let figures = format!("{kind}: each counts as {} bytes, and takes {}", counted / records, taken / records);
            let agree = is_measurable && is_enough && counted <= MAX_OVERCOUNTED_FACTOR * taken;
            Ok(if agree { Poll::Ready(figures) } else { Poll::Pending(figures) })
        })?;
        println!("{figures}");
        Ok(())
    })
}

#[test]
fn small_messages() -> Result<()> {
    const MESSAGES: usize = 70_000;
    compare("messages of 100 bytes", MESSAGES, |_, dialer| Publisher::new(dialer)?.publish("orders", MESSAGES, 100))
}

/// Each is just too large for a size class of the allocator. The first ones are evicted, so the later ones reuse pages.
#[test]
fn large_messages() -> Result<()> {
    compare("messages of 64 KiB", 4_096, |_, dialer| Publisher::new(dialer)?.publish("orders", 8_000, CHUNK_BYTES))
}

#[test]
fn messages_of_new_publishers_on_new_topics() -> Result<()> {
    const MESSAGES: usize = 40_000;
    compare("messages on new topics", MESSAGES, |_, dialer| {
        Publisher::new(dialer)?.publish_on_new_topics("users.with-a-name-of-forty-bytes.0.", MESSAGES, || 100)
    })
}

/// The queue of ids is full just before it doubles, so the kernel counts all its pages.
#[test]
fn ids() -> Result<()> {
    const IDS: usize = 250_000;
    compare("ids", IDS, |daemon, dialer| {
        publish_in_one_stream(dialer, IDS)?;
        let path = daemon.folder().join("overlay.toml");
        let config = fs::read_to_string(&path)?;
        let long_history = format!("store_bytes = {}", 256 * MIB);
        ensure!(config.contains(&long_history), "no {long_history} in:\n{config}");
        replace(&path, config.replace(&long_history, &format!("store_bytes = {MIB}")))?;
        wait::until_true("the messages to be evicted", || {
            Ok(daemon.metric("overlay_memory_bytes")? < 200.0 * IDS as f64)
        })
    })
}

/// Each stream is a publisher, whose record would outlast its messages and keep the allocator from freeing their pages.
fn publish_in_one_stream(dialer: &Dialer, count: usize) -> Result<()> {
    const BATCH: usize = 100;
    let mut session = dialer.open()?;
    let code = session.start(FIRST_STREAM, &Operation::publish("orders".parse()?), dialer.token.clone())?;
    ensure!(code == 200, "the stream got {code}");
    let message = oap::request(FIRST_STREAM, Flags::default(), Publish::message("1").encode());
    let batch = codec::encoded(&message)?.repeat(BATCH);
    for _ in 0..count / BATCH {
        session.stream.write_all(&batch)?;
        for _ in 0..BATCH {
            let code = session.receive_code()?;
            ensure!(code == 200, "a message got {code}");
        }
    }
    Ok(())
}

#[test]
fn idle_sessions() -> Result<()> {
    const SESSIONS: usize = 2_000;
    compare("sessions with a subscription", SESSIONS, |_, dialer| {
        let subscribe = |number| dialer.try_subscribe(&[format!("idle.{number}")])?.ok().context("a refusal");
        (0..SESSIONS).map(subscribe).collect::<Result<Vec<_>>>()
    })
}

/// Opens sessions that each have `STREAMS_IN_A_SESSION` streams.
fn open_streams(
    dialer: &Dialer,
    count: usize,
    operation: impl Fn(usize) -> Result<Operation>,
) -> Result<Vec<TlsClient>> {
    const STREAMS_IN_A_SESSION: usize = 250;
    let mut sessions = Vec::new();
    for first in (0..count).step_by(STREAMS_IN_A_SESSION) {
        let mut session = dialer.open()?;
        for index in 0..STREAMS_IN_A_SESSION {
            let stream = FIRST_STREAM + 2 * index as u64;
            let code = session.start(stream, &operation(first + index)?, dialer.token.clone())?;
            ensure!(code == 200, "a stream got {code}");
        }
        sessions.push(session);
    }
    Ok(sessions)
}

#[test]
fn topics_of_subscriptions() -> Result<()> {
    const STREAMS: usize = 1_000;
    const TOPICS: usize = 64;
    compare("subscribed topics", STREAMS * TOPICS, |_, dialer| {
        open_streams(dialer, STREAMS, |stream| {
            let topics = (0..TOPICS).map(|topic| format!("orders.{stream}.{topic}").parse());
            Ok(Operation::subscribe(topics.collect::<Result<_, _>>()?))
        })
    })
}

#[test]
fn streams_of_publishers() -> Result<()> {
    const STREAMS: usize = 20_000;
    compare("streams of publishers", STREAMS, |_, dialer| {
        open_streams(dialer, STREAMS, |stream| Ok(Operation::publish(format!("orders.{stream}").parse()?)))
    })
}

fn compare_values(value_bytes: usize) -> Result<()> {
    const BATCHES: usize = 80;
    compare(&format!("values of {value_bytes} bytes"), BATCHES * KEYS_IN_A_BATCH, |daemon, _| {
        let sidecar = Sidecar::unconfined(daemon)?;
        for batch in 0..BATCHES {
            sidecar.insist("POST /values", &batch_of_values(batch, value_bytes)?)?;
        }
        Ok(())
    })
}

#[test]
fn tiny_values() -> Result<()> {
    compare_values(1)
}

#[test]
fn values_that_the_allocator_rounds_up() -> Result<()> {
    compare_values(460)
}

#[test]
fn small_objects() -> Result<()> {
    const OBJECTS: usize = 600;
    compare("objects of 33 KB", OBJECTS, |daemon, _| {
        let sidecar = Sidecar::unconfined(daemon)?;
        for seed in 0..OBJECTS {
            sidecar.insist("PUT /objects?ttl=2h", &content(seed, 33_000))?;
        }
        Ok(())
    })
}
