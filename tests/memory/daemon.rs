//! The cases of a daemon in the container that the manual recommends for its profile.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use overlay_protocol::codec;
use overlay_protocol::config::Profile;
use overlay_protocol::control::Operation;
use overlay_protocol::frame::{CHUNK_BYTES, Flags};
use overlay_protocol::record::{Publish, split_chunks};
use overlay_tests::daemon::Daemon;
use overlay_tests::oap::{self, TlsClient};
use overlay_tests::objects::name_of;

use crate::container::Container;
use crate::pace::{self, Client};
use crate::programs::{Sidecar, confined_daemon, peer_of, recommended_container};
use crate::publisher::Publisher;
use crate::sessions::{Dialer, FIRST_STREAM, Reader, Refusal, next_frame};
use crate::stored::{Filling, content};
use crate::{KIB, MIB, bystander};

/// A Micronode has 8 MiB for values, and 32 MiB for objects.
const FULL_MICRONODE: Filling = Filling { value_bytes: 1, min_keys: 40_000, object_bytes: 1_000_000, min_objects: 28 };
/// A Macronode has 64 MiB for values, and 256 MiB for objects.
const FULL_MACRONODE: Filling =
    Filling { value_bytes: 510, min_keys: 80_000, object_bytes: 2_000_000, min_objects: 120 };

/// What the load of a case works with.
struct Pod<'a> {
    container: &'a Container,
    daemon: &'a Daemon,
    dialer: &'a Dialer,
    /// It publishes at the peer, if there is one.
    publisher: Publisher,
}

/// Whether the daemon in the container has a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mesh {
    OfOne,
    /// A daemon must take its peer's messages even while it sheds writes. The peer accepts only what this one confirms.
    OfTwo,
}

fn run(profile: Profile, mesh: Mesh, load: impl FnOnce(Pod) -> Result<()>) -> Result<()> {
    Container::run(recommended_container(profile)?, |container| {
        let mut daemon = confined_daemon(container, profile)?;
        let dialer = Dialer::new(&daemon)?;
        let peer = (mesh == Mesh::OfTwo).then(|| peer_of(&daemon, profile)).transpose()?;
        let publisher = match &peer {
            Some(peer) => Publisher::new(&Dialer::new(peer)?)?.depending_on(daemon.admin),
            None => Publisher::new(&dialer)?,
        };
        let pod = Pod { container, daemon: &daemon, dialer: &dialer, publisher };
        bystander::at_daemon(daemon.admin, &dialer, || load(pod))?;
        daemon.assert_alive()
    })
}

#[test]
fn slow_clients_replay_the_history_of_a_micronode() -> Result<()> {
    const CLIENTS: usize = 80;
    const MESSAGES: usize = 400;
    run(Profile::Micronode, Mesh::OfOne, |mut pod| {
        // The history is full. The clients replay only its newest part, which is still more than a socket can hold.
        pod.publisher.publish("older", 2_100, 16_000)?;
        pod.publisher.publish("newer", MESSAGES, 16_000)?;
        let crowd = (0..CLIENTS).map(|_| Reader::replay(pod.dialer, "newer")).collect::<Result<_>>()?;
        serve_slow_readers(pod.container, crowd, MESSAGES, CLIENTS / 2)
    })
}

/// A large value is an object, of which a client may ask for 16 pieces at once.
#[test]
fn slow_clients_download_one_object_from_a_micronode() -> Result<()> {
    const PIECES: usize = 16;
    run(Profile::Micronode, Mesh::OfOne, |pod| {
        let object = content(0, PIECES * CHUNK_BYTES);
        let name = name_of(&object[..])?;
        Sidecar::unconfined(pod.daemon)?.insist("PUT /objects?ttl=2h", &object)?;
        let crowd = (0..250).map(|_| Reader::download(pod.dialer, name, PIECES as u32)).collect::<Result<_>>()?;
        serve_slow_readers(pod.container, crowd, PIECES, 100)
    })
}

/// Lets readers read slowly at first. Each must then be refused or get all `messages`.
fn serve_slow_readers(container: &Container, mut crowd: Vec<Reader>, messages: usize, min_served: usize) -> Result<()> {
    container.while_growing(|| pace::slow_round(&mut crowd))?;
    let lagging = crowd.iter().filter(|it| !it.is_refused && it.tally.messages < messages).count();
    ensure!(lagging >= min_served, "only {lagging} readers are admitted and lag behind");

    pace::promptly_until("the rest", &mut crowd, |it| it.is_refused || it.tally.messages >= messages)?;
    let served = crowd.iter().filter(|it| it.tally.messages == messages).count();
    ensure!(served >= min_served, "only {served} of {} readers are served", crowd.len());
    println!("{served} of {} slow readers of a daemon are served", crowd.len());
    Ok(())
}

/// Small messages fill the tables of ids, topics and publishers. Larger ones then replace them in the history, and
/// cannot reuse the memory that they leave.
#[test]
fn a_full_micronode_takes_messages_on_ever_new_topics() -> Result<()> {
    const PREFIX: &str = "users.with-a-name-of-forty-bytes.0.";
    run(Profile::Micronode, Mesh::OfTwo, |mut pod| {
        FULL_MICRONODE.apply(pod.daemon)?;
        let mut subscribers = Vec::new();
        for number in 0..1_000 {
            let session = pod.dialer.try_subscribe(&[format!("idle.{number}")])?;
            subscribers.push(session.ok().with_context(|| format!("the daemon has refused subscriber {number}"))?);
        }
        let mut random = fastrand::Rng::with_seed(1);
        pod.publisher.publish_on_new_topics(PREFIX, 70_000, || 100)?;
        pod.publisher.publish_on_new_topics(PREFIX, 4_000, || random.usize(..32_000))?;
        pod.publisher.publish_on_new_topics(PREFIX, 1_500, || CHUNK_BYTES)?;
        ensure_open(subscribers)
    })
}

#[test]
fn a_full_macronode_refuses_sessions_before_memory_runs_out() -> Result<()> {
    const MIN_SESSIONS: usize = 8_000;
    /// Sessions keep coming until so many are refused.
    const REFUSALS: usize = 300;
    run(Profile::Macronode, Mesh::OfOne, |mut pod| {
        FULL_MACRONODE.apply(pod.daemon)?;
        // The daemon remembers 1,048,576 ids.
        pod.publisher.publish("orders.with-thirty-bytes-in-all", 1_100_000, 100)?;

        let mut subscribers = Vec::new();
        let mut refusals = 0;
        while refusals < REFUSALS {
            match pod.dialer.try_subscribe(&topics_of_session(subscribers.len()))? {
                Ok(session) => subscribers.push(session),
                Err(Refusal(503)) => refusals += 1,
                Err(Refusal(code)) => bail!("session {} got {code} before memory was short", subscribers.len()),
            }
        }
        // Idle sessions alone need not make a daemon unready, so either answer of /readyz is right.
        let readiness = if pod.daemon.is_ready() { "ready" } else { "unready" };
        println!("a full Macronode has admitted {} sessions, and is {readiness}", subscribers.len());
        ensure!(subscribers.len() >= MIN_SESSIONS, "only {} sessions are admitted", subscribers.len());
        ensure_open(subscribers)
    })
}

/// Late sessions have many long topics, so that memory runs out before the limit of 16,384 sessions is reached.
fn topics_of_session(number: usize) -> Vec<String> {
    const PLAIN_SESSIONS: usize = 12_000;
    if number < PLAIN_SESSIONS {
        return vec![format!("idle.{number}")];
    }
    let padding = "t".repeat(200);
    (0..64).map(|topic| format!("idle.{number}.{topic}.{padding}")).collect()
}

/// Checks that the daemon has ended none of these idle subscriptions.
fn ensure_open(subscribers: Vec<TlsClient>) -> Result<()> {
    for session in subscribers {
        let mut reader = Reader::new(session)?;
        reader.advance(KIB)?;
        ensure!(!reader.is_refused, "the daemon has ended an idle subscription");
    }
    Ok(())
}

/// The messages arrive faster than the daemon reads them, so they wait in its sockets.
#[test]
fn a_full_micronode_accepts_or_refuses_a_burst_of_uploads() -> Result<()> {
    const PUBLISHERS: usize = 500;
    run(Profile::Micronode, Mesh::OfOne, |pod| {
        FULL_MICRONODE.apply(pod.daemon)?;
        let frames = frames_of_large_message()?;
        let mut crowd = (0..PUBLISHERS).map(|_| Upload::prepare(pod.dialer, &frames)).collect::<Result<Vec<_>>>()?;
        pace::promptly_until("the daemon to read their messages", &mut crowd, Upload::is_sent)?;

        let has_waited = crowd.iter().any(|upload| upload.has_waited);
        let mut accepted = 0;
        for Upload { mut session, .. } in crowd {
            session.stream.sock.set_nonblocking(false)?;
            accepted += usize::from(Refusal::of(&next_frame(&mut session)?)?.is_none());
        }
        println!("{accepted} of {PUBLISHERS} large messages are accepted");
        ensure!(has_waited || accepted < PUBLISHERS, "the burst has not overloaded the daemon");
        // The history of 32 MiB has capacity for more than that.
        ensure!(accepted >= 16, "only {accepted} messages are accepted");
        Ok(())
    })
}

/// The Begin and the Chunks of a message of 1 MiB.
fn frames_of_large_message() -> Result<Vec<u8>> {
    let payload = content(0, MIB);
    let hash = blake3::hash(&payload).into();
    let begin = Publish::Begin { number: 0, headers: Bytes::new(), size: MIB as u32, hash };
    let mut frames = Vec::new();
    for record in [begin].into_iter().chain(split_chunks(&payload, hash).map(Publish::Chunk)) {
        frames.extend_from_slice(&codec::encoded(&oap::request(FIRST_STREAM, Flags::default(), record.encode()))?);
    }
    Ok(frames)
}

/// A publisher whose message is encrypted already, so that sending it takes less time than receiving it.
struct Upload {
    session: TlsClient,
    /// Whether the socket has been full.
    has_waited: bool,
}

impl Upload {
    fn prepare(dialer: &Dialer, frames: &[u8]) -> Result<Self> {
        let mut session = dialer.open()?;
        let code = session.start(FIRST_STREAM, &Operation::publish("uploads".parse()?), dialer.token.clone())?;
        ensure!(code == 200, "the stream of a publisher got {code}");
        session.stream.conn.set_buffer_limit(None);
        session.stream.conn.writer().write_all(frames)?;
        session.stream.sock.set_nonblocking(true)?;
        Ok(Self { session, has_waited: false })
    }

    fn is_sent(&self) -> bool {
        !self.session.stream.conn.wants_write()
    }
}

impl Client for Upload {
    fn advance(&mut self, _max_bytes: usize) -> Result<()> {
        let stream = &mut self.session.stream;
        match stream.conn.write_tls(&mut stream.sock) {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.has_waited = true,
            // A refused session is read for only a moment longer. The case still requires its refusal.
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {
                stream.conn.write_tls(&mut std::io::sink())?;
            }
            Err(error) => return Err(error).context("sending a message"),
        }
        Ok(())
    }
}
