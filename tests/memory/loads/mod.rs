//! Crosses every route of a sidecar with the shapes of its input, the number of clients, their conduct, and the state of
//! the mesh. One sidecar takes all loads of a case, one after the other, so each also meets what the earlier ones have left.
//!
//! `OVERLAY_LOADS` selects the loads whose names contain each of its parts, as in `POST /values,Escapes`.

#[path = "../../../overlay-daemon/sidecar/src/steps/shapes.rs"]
mod shapes;
mod operations;
mod caller;
mod subscriber;
mod troubles;
mod daemon;

use std::cell::Cell;
use std::time::Duration;
use std::{env, slice, thread};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use fastrand::Rng;
use overlay_tests::http;
use overlay_tests::objects::name_of;
use overlay_tests::wait::{self, now};
use rustix::process::Signal;
use serde_json::Value;

use crate::container::Container;
use crate::exchange::Exchange;
use crate::programs::{Sidecar, large_daemon};
use crate::sessions::Dialer;
use crate::sidecar::{DEFAULT_LIMIT, SMALL_LIMIT};
use crate::stored::content;
use crate::{MIB, bystander, count, pace};
use caller::{Caller, Conduct};
use operations::{Examples, NUMBER, Operation, Request};
use shapes::Shape;
use subscriber::Subscriber;

const MESSAGE_BYTES: usize = 1_040_000;
const PACKED_EVENTS: usize = 5_000;
/// Only `/values` takes a body of this size and looks into it.
const VALUES_BYTES: usize = 16_000_000;
/// A load is over when its clients have hardly moved, and the sidecar has hardly grown, for so long.
const LEVEL_TIME: Duration = Duration::from_millis(250);
/// A load whose clients still move is over after this time. The sidecar is as full then as it gets.
const MAX_TIME: Duration = Duration::from_secs(5);
const ROUND_INTERVAL: Duration = Duration::from_millis(2);
/// From so many clients on, one load has all shapes at once.
const MANY_CLIENTS: usize = 1_000;
/// Each shape has several messages that the sidecar must accept.
const MIN_ARRIVALS: usize = 3 * Shape::ALL.len();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mesh {
    Up,
    Down,
}

#[test]
fn one_client() -> Result<()> {
    cross(DEFAULT_LIMIT, 1)
}

#[test]
fn a_hundred_clients_of_a_small_sidecar() -> Result<()> {
    cross(SMALL_LIMIT, 100)
}

#[test]
fn five_thousand_clients() -> Result<()> {
    cross(DEFAULT_LIMIT, 5_000)
}

#[test]
fn five_thousand_clients_of_a_small_sidecar() -> Result<()> {
    cross(SMALL_LIMIT, 5_000)
}

fn cross(limit: usize, clients: usize) -> Result<()> {
    let mut loads = 0;
    for mesh in [Mesh::Up, Mesh::Down] {
        Container::run(limit, |container| {
            let daemon = large_daemon()?;
            let sidecar = Sidecar::confined(container, &daemon)?;
            let writer = Sidecar::unconfined(&daemon)?;
            let site = Site { container, sidecar: &sidecar, writer: &writer, mesh, clients, arrivals: Cell::new(0) };
            let operations = operations::all(&site.store()?)?;
            let run = || site.run_all(&operations).map(|count| loads += count);
            if mesh == Mesh::Up {
                return bystander::at_sidecar(&sidecar, &Dialer::new(&daemon)?, run);
            }
            writer.insist("PUT /values/flag", &"on".into())?;
            sidecar.insist("GET /values?key=flag&key=k/*", &Bytes::new())?;
            daemon.process.signal(Signal::KILL);
            pace::repeat_beside(LEVEL_TIME, || read_flag(&sidecar).context("the bystander"), run)
        })?;
    }
    println!("{loads} loads");
    ensure!(loads > 0, "OVERLAY_LOADS selects no load");
    Ok(())
}

/// In an outage, the bystander reads from the sidecar's copy.
fn read_flag(sidecar: &Sidecar) -> Result<()> {
    ensure!(http::get(sidecar.address, "/healthz")?.status == 200);
    let read = sidecar.call("GET /values/flag", Bytes::new())?;
    ensure!(read.body == b"on", "a read of the flag got {:?}: {:?}", read.status(), read.cause());
    Ok(())
}

fn is_selected(name: &str) -> bool {
    env::var("OVERLAY_LOADS").unwrap_or_default().split(',').all(|part| name.contains(part))
}

/// What the loads of a case have in common.
struct Site<'a> {
    container: &'a Container,
    sidecar: &'a Sidecar,
    /// A sidecar outside the container.
    writer: &'a Sidecar,
    mesh: Mesh,
    clients: usize,
    /// The clients' messages that have reached a subscriber.
    arrivals: Cell<usize>,
}

impl Site<'_> {
    /// Stores what the loads read, and returns the parameters that name it.
    fn store(&self) -> Result<Examples> {
        let object = content(0, 2 * MIB);
        self.writer.insist("PUT /objects?ttl=2h", &object)?;
        self.writer.insist("PUT /values/k/large", &content(1, MIB))?;
        self.set_text(1)?;
        let begun: Value = serde_json::from_slice(&self.writer.insist("POST /versions?prefix=k*", &Bytes::new())?)?;
        let own_topic = format!("{NUMBER}.table");
        let object_name = name_of(&object[..])?.to_string();
        let examples = [
            ("path", "topic", "news"),
            ("query", "topic", "news"),
            ("query", "topic", &own_topic),
            ("query", "since", "1h"),
            ("header", "Idempotency-Key", NUMBER),
            ("header", "Overlay-Packs", "whole"),
            ("path", "name", &object_name),
            ("query", "ttl", "2h"),
            ("path", "key", "k/text"),
            ("path", "key", "k/large"),
            ("query", "key", "k/*"),
            ("query", "watch", "true"),
            ("query", "prefix", "k*"),
            ("query", "version", begun["version"].as_str().context("no version")?),
            ("header", "Upgrade", "oap/1"),
        ];
        Ok(examples.map(|(place, name, value)| (place, name, value.to_owned())).into())
    }

    /// Sets a value that is six times as long in JSON.
    fn set_text(&self, control_character: u8) -> Result<()> {
        self.writer.insist("PUT /values/k/text", &vec![control_character; 60_000].into()).map(drop)
    }

    /// Publishes a pack that is a hundred times as long when it is unpacked.
    fn publish_pack(&self) -> Result<()> {
        let pack = format!("[{}1]", "1,".repeat(PACKED_EVENTS - 1));
        let headers = format!("Content-Type: {}\r\n", shapes::PACK);
        let mut publishing =
            self.writer.begin_as(&self.writer.token, "POST /topics/news", &headers, pack.into(), Vec::new())?;
        pace::promptly_until("the pack's answer", slice::from_mut(&mut publishing), Exchange::has_ended)?;
        ensure!(publishing.is_admitted(), "the pack was refused: {:?}", publishing.cause());
        Ok(())
    }

    /// Returns the number of loads.
    fn run_all(&self, operations: &[Operation]) -> Result<usize> {
        let mut loads = 0;
        for (index, operation) in operations.iter().enumerate() {
            let mut conducts = vec![Conduct::Finishes, Conduct::DoesNotRead];
            conducts.extend(operation.has_body().then_some(Conduct::StallsInBody));
            // A head without its end reaches no route.
            conducts.extend((index == 0).then_some(Conduct::StallsInHead));
            for shapes in self.shape_sets() {
                for conduct in conducts.iter().copied() {
                    let name = format!("{} Shapes{shapes:?} {conduct:?} Mesh{:?}", operation.name(), self.mesh);
                    if is_selected(&name) {
                        self.run(operation, shapes, conduct).context(name)?;
                        loads += 1;
                    }
                }
            }
        }
        let must_have_arrivals = self.mesh == Mesh::Up && self.clients < MANY_CLIENTS && is_selected("");
        ensure!(
            !must_have_arrivals || self.arrivals.get() >= MIN_ARRIVALS,
            "only {} messages have arrived",
            self.arrivals.get()
        );
        Ok(loads)
    }

    /// The shapes of each load. One without any has plain requests.
    fn shape_sets(&self) -> Vec<&'static [Shape]> {
        let at_once = if self.clients >= MANY_CLIENTS { Shape::ALL.len() } else { 1 };
        [&[][..]].into_iter().chain(Shape::ALL.chunks(at_once)).collect()
    }

    fn run(&self, operation: &Operation, shapes: &[Shape], conduct: Conduct) -> Result<()> {
        if self.mesh == Mesh::Up {
            self.store()?;
        }
        let requests = self.requests(operation, shapes);
        if self.mesh == Mesh::Down && shapes.is_empty() && self.clients < MANY_CLIENTS {
            self.load(&requests, conduct)?;
            // With short answers they take next to nothing, so none is refused once the earlier loads' memory has returned.
            let ask_for_flag = |it: Request| Request { head: it.head.replace("key=k/*", "key=flag"), ..it };
            let requests: Vec<_> = requests.into_iter().map(ask_for_flag).collect();
            return wait::until_true("a few plain requests to fit in an outage", || {
                let mut crowd = self.load(&requests, conduct)?;
                if conduct == Conduct::Finishes && operation.name() == "GET /messages" {
                    // Subscriptions go on as replays once they have their answers.
                    pace::promptly_until("an answer", &mut crowd, Caller::is_settled)?;
                }
                let list = self.sidecar.call("GET /values?key=flag", Bytes::new())?;
                Ok(list.is_admitted() && !crowd.iter().any(Caller::lacks_memory))
            });
        }
        // A single client that finishes sends each request. Otherwise the crowd has as many as it can.
        let at_once = if conduct == Conduct::Finishes && self.mesh == Mesh::Up { self.clients } else { requests.len() };
        let must_be_served = self.mesh == Mesh::Up && self.clients == 1 && shapes.is_empty();
        for requests in requests.chunks(at_once) {
            let crowd = self.load(requests, conduct)?;
            ensure!(!must_be_served || !crowd.iter().any(Caller::lacks_memory), "a single small request is refused");
        }
        Ok(())
    }

    fn requests(&self, operation: &Operation, shapes: &[Shape]) -> Vec<Request> {
        if shapes.is_empty() {
            return operation.plain();
        }
        let mut rng = Rng::with_seed(self.clients as u64);
        let takes_many_values = operation.name().ends_with(" /values") && self.clients == 1;
        let bytes = if takes_many_values { VALUES_BYTES } else { MESSAGE_BYTES };
        let mut requests: Vec<_> = shapes.iter().flat_map(|shape| operation.shaped(*shape, bytes, &mut rng)).collect();
        rng.shuffle(&mut requests);
        requests
    }

    /// All clients connect, and then all send. Each message is rendered, since it has a subscriber.
    fn load(&self, requests: &[Request], conduct: Conduct) -> Result<Vec<Caller>> {
        let mut subscriber = Subscriber::connect(self.sidecar)?;
        if self.mesh == Mesh::Up {
            pace::promptly_until("an answer", slice::from_mut(&mut subscriber), Subscriber::is_settled)?;
        }
        let mut crowd = Vec::new();
        for (number, request) in requests.iter().cycle().take(self.clients).enumerate() {
            crowd.push(Caller::connect(self.sidecar, request, number, conduct)?);
        }
        // As under its cpu limit, the sidecar then finds all requests at once.
        self.sidecar.process.signal(Signal::STOP);
        let sent = pace::prompt_round(&mut crowd);
        self.sidecar.process.signal(Signal::CONT);
        sent?;
        self.advance(&mut crowd, &mut subscriber, |crowd| crowd.iter().all(Caller::is_settled))?;
        if self.mesh == Mesh::Up && conduct == Conduct::Finishes && self.clients < MANY_CLIENTS {
            self.await_results(&mut crowd, &mut subscriber)?;
        }
        if self.mesh == Mesh::Up && crowd.iter().any(Caller::is_streaming) {
            self.set_text(2)?;
            self.writer.insist("POST /topics/news", &vec![1; MESSAGE_BYTES].into())?;
            self.publish_pack()?;
            self.advance(&mut crowd, &mut subscriber, |crowd| crowd.iter().all(Caller::has_ended))?;
        }
        crowd.iter().try_for_each(Caller::check)?;
        self.container.ensure_within_limit()?;
        count::ensure_complete(self.sidecar)?;
        Ok(crowd)
    }

    /// Each client gets its answer, and the subscriber each message that was accepted. Only a crowd may get it closed.
    fn await_results(&self, crowd: &mut [Caller], subscriber: &mut Subscriber) -> Result<()> {
        pace::promptly_until("an answer", crowd, Caller::is_settled)?;
        let accepted = crowd.iter().filter(|caller| caller.has_published_news()).count();
        let has_all = |it: &Subscriber| it.tally().messages >= accepted;
        let is_over = |it: &Subscriber| has_all(it) || it.tally().gaps > 0 || it.has_ended();
        pace::promptly_until("the accepted messages", slice::from_mut(subscriber), is_over)?;
        let was_closed = self.clients > 1 && subscriber.has_ended();
        ensure!(
            has_all(subscriber) || was_closed,
            "of {accepted} messages, the subscriber got {:?}",
            subscriber.tally()
        );
        self.arrivals.set(self.arrivals.get() + subscriber.tally().messages);
        Ok(())
    }

    /// Lets the clients go on until they are done, or the load is over.
    fn advance(&self, crowd: &mut [Caller], subscriber: &mut Subscriber, is_done: fn(&[Caller]) -> bool) -> Result<()> {
        let began = now();
        let mut level = 0;
        let mut level_since = began;
        let mut peak = 0;
        while !is_done(crowd) && level_since.elapsed() < LEVEL_TIME && began.elapsed() < MAX_TIME {
            pace::prompt_round(crowd)?;
            pace::prompt_round(slice::from_mut(subscriber))?;
            peak = peak.max(self.container.cgroup.usage()?.total());
            let progress = peak + crowd.iter().map(|caller| caller.moved).sum::<usize>();
            if progress > level + MIB / 8 {
                level = progress;
                level_since = now();
            }
            thread::park_timeout(ROUND_INTERVAL);
        }
        Ok(())
    }
}
