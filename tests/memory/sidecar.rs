//! The cases of a sidecar in its container.

use anyhow::{Result, ensure};
use bytes::Bytes;
use overlay_tests::daemon::Daemon;
use overlay_tests::wait;
use rustix::process::Signal;

use crate::bodies::{Digest, Events, Tally};
use crate::container::Container;
use crate::exchange::{Body, Exchange, ensure_admitted};
use crate::pace::Client;
use crate::programs::{Sidecar, large_daemon, numbered_token};
use crate::publisher::Publisher;
use crate::sessions::Dialer;
use crate::stored::{KEYS_IN_A_BATCH, batch_of_values, content};
use crate::{KIB, MIB, bystander, pace};

/// The limit that the operator gives a sidecar by default.
pub(crate) const DEFAULT_LIMIT: usize = 128 * MIB;
/// The smallest limit in which the largest message is sure to fit.
pub(crate) const SMALL_LIMIT: usize = 32 * MIB;
/// The requests for objects that a sidecar serves at a time.
const OBJECT_REQUESTS: usize = 16;

/// What the load of a case works with.
pub(crate) struct Pod<'a> {
    pub(crate) container: &'a Container,
    pub(crate) sidecar: &'a Sidecar,
    pub(crate) daemon: &'a Daemon,
    pub(crate) publisher: Publisher,
}

pub(crate) fn run(limit: usize, load: impl FnOnce(Pod) -> Result<()>) -> Result<()> {
    Container::run(limit, |container| {
        let daemon = large_daemon()?;
        let sidecar = Sidecar::confined(container, &daemon)?;
        let dialer = Dialer::new(&daemon)?;
        let pod = Pod { container, sidecar: &sidecar, daemon: &daemon, publisher: Publisher::new(&dialer)? };
        bystander::at_sidecar(&sidecar, &dialer, || load(pod))
    })
}

/// The laggards fall so far behind that each reads the daemon's history in a session of its own.
#[test]
fn slow_subscribers_get_their_messages_late() -> Result<()> {
    run(DEFAULT_LIMIT, |pod| serve_slow_subscribers(pod, 50, 600))
}

/// This is quick without optimisation too, because all subscribers go on sharing one session.
#[test]
fn a_few_slow_subscribers_fit_a_small_container() -> Result<()> {
    run(64 * MIB, |pod| serve_slow_subscribers(pod, 32, 180))
}

fn serve_slow_subscribers(mut pod: Pod, subscribers: usize, messages: usize) -> Result<()> {
    const MESSAGES_IN_A_ROUND: usize = 20;
    let mut crowd = subscribe(pod.sidecar, "news", subscribers)?;
    ensure_admitted("slow subscribers", &crowd, subscribers)?;
    for _ in 0..messages / MESSAGES_IN_A_ROUND {
        pod.publisher.publish("news", MESSAGES_IN_A_ROUND, 20_000)?;
        pace::slow_round(&mut crowd)?;
    }
    pod.container.while_growing(|| pace::slow_round(&mut crowd))?;
    ensure!(crowd.iter().all(|it| it.body.tally.messages < messages / 2), "a subscriber has not fallen behind");

    let is_over = |it: &Exchange<Events>| it.body.tally.messages >= messages || it.body.tally.gaps > 0;
    pace::promptly_until("their messages or a gap", &mut crowd, |it| is_over(it) || it.has_ended())?;
    ensure!(crowd.iter().all(is_over), "the sidecar has ended a subscription");
    // The daemon still has every message, so most subscribers must get them all.
    let served = crowd.iter().filter(|it| it.body.tally == Tally { messages, gaps: 0 }).count();
    ensure!(served > subscribers / 2, "only {served} of {subscribers} subscribers got each message once");
    Ok(())
}

/// A subscription remembers the last message of each publisher on each topic, to recognise repetitions and gaps.
#[test]
fn thousands_of_subscribers_get_messages_on_many_topics() -> Result<()> {
    const TOPICS: usize = 600;
    const TOPICS_IN_A_ROUND: usize = 20;
    run(DEFAULT_LIMIT, |mut pod| {
        let mut crowd = subscribe(pod.sidecar, "orders.*", 2_000)?;
        ensure_admitted("prompt subscribers", &crowd, 1_000)?;
        crowd.retain(Exchange::is_admitted);
        // Each round waits for all subscribers, so that they are prompt on any machine.
        for messages in (TOPICS_IN_A_ROUND..=TOPICS).step_by(TOPICS_IN_A_ROUND) {
            pod.publisher.publish_on_new_topics("orders.", TOPICS_IN_A_ROUND, || 20)?;
            let is_over = |it: &Exchange<Events>| it.body.tally.messages >= messages || it.body.tally.gaps > 0;
            pace::promptly_until("their messages", &mut crowd, |it| is_over(it) || it.has_ended())?;
            let wrong = crowd.iter().map(|it| it.body.tally).find(|tally| *tally != Tally { messages, gaps: 0 });
            ensure!(wrong.is_none(), "of {messages} messages, a subscriber got {wrong:?}");
        }
        Ok(())
    })
}

#[test]
fn a_default_sidecar_serves_4000_subscriptions() -> Result<()> {
    run(DEFAULT_LIMIT, |pod| serve_subscribers(&pod, 4_000, 100_000))
}

#[test]
fn a_small_sidecar_serves_800_subscriptions() -> Result<()> {
    run(SMALL_LIMIT, |pod| serve_subscribers(&pod, 800, 1_000_000))
}

/// All subscribers get a small message, and then a large one.
fn serve_subscribers(pod: &Pod, subscribers: usize, large_bytes: usize) -> Result<()> {
    // The first subscriber opens a feed, and the bystander's takes memory until the new one has replaced it.
    let mut crowd = Vec::new();
    wait::until_true("all subscribers to be admitted", || {
        let mut further = subscribe(pod.sidecar, "news", subscribers - crowd.len())?;
        crowd.append(&mut further);
        crowd.retain(Exchange::is_admitted);
        Ok(crowd.len() == subscribers)
    })?;
    let writer = Sidecar::unconfined(pod.daemon)?;
    for (messages, bytes) in [(1, 20), (2, large_bytes)] {
        writer.insist("POST /topics/news", &vec![b'a'; bytes].into())?;
        pace::promptly_until("a message", &mut crowd, |it| it.body.tally.messages >= messages || it.has_ended())?;
        let served = crowd.iter().filter(|it| it.body.tally == Tally { messages, gaps: 0 }).count();
        ensure!(served == subscribers, "only {served} of {subscribers} subscribers got the message of {bytes} bytes");
    }
    Ok(())
}

/// Each token has a feed of its own, and each feed renders its own line. In this charset, that has three times the bytes.
#[test]
fn the_feeds_of_many_tokens_get_one_large_message() -> Result<()> {
    run(DEFAULT_LIMIT, |pod| {
        let subscribe = |number: usize, since: &str| {
            let token = numbered_token(pod.daemon, number)?;
            let request = format!("GET /messages?topic=news&positions=false{since}");
            pod.sidecar.begin_as(&token, &request, "", Bytes::new(), Events::default())
        };
        let mut crowd = Vec::new();
        while crowd.iter().all(Exchange::is_admitted) {
            crowd.push(subscribe(crowd.len(), "")?);
            pace::promptly_until("an answer", &mut crowd, |it| it.is_admitted() || it.has_ended())?;
        }
        ensure_admitted("subscribers with their own tokens", &crowd, 45)?;
        crowd.retain(Exchange::is_admitted);

        let writer = Sidecar::unconfined(pod.daemon)?;
        let euro_signs = Bytes::from(vec![0x80; 1_000_000]);
        let content_type = "Content-Type: text/plain; charset=windows-1252\r\n";
        let mut write = [writer.begin_as(&writer.token, "POST /topics/news", content_type, euro_signs, Vec::new())?];
        // As under its cpu limit, the sidecar then finds all copies at once.
        pod.sidecar.process.signal(Signal::STOP);
        let written = pace::promptly_until("the answer", &mut write, Exchange::has_ended);
        pod.sidecar.process.signal(Signal::CONT);
        written?;
        ensure_admitted("messages", &write, 1)?;

        // The lines don't all fit. A subscriber that the sidecar closes comes again.
        let mut returning = Vec::new();
        for (number, exchange) in crowd.into_iter().enumerate() {
            returning.push(Returning { exchange, subscribe: move || subscribe(number, "&since=1h") });
        }
        pace::promptly_until("the message", &mut returning, |it| it.exchange.body.tally.messages > 0)
    })
}

/// A subscriber that subscribes again whenever its response ends.
struct Returning<F> {
    exchange: Exchange<Events>,
    subscribe: F,
}

impl<F: Fn() -> Result<Exchange<Events>>> Client for Returning<F> {
    fn advance(&mut self, max_bytes: usize) -> Result<()> {
        if self.exchange.advance(max_bytes).is_err() || self.exchange.has_ended() {
            self.exchange = (self.subscribe)()?;
        }
        Ok(())
    }
}

#[test]
fn slow_lists_of_many_keys_are_served_or_refused() -> Result<()> {
    const KEYS: usize = 50_000;
    const LIST: &str = "GET /values?key=k/*";
    run(DEFAULT_LIMIT, |pod| {
        for batch in 0..KEYS / KEYS_IN_A_BATCH {
            pod.sidecar.insist("POST /values", &batch_of_values(batch, 1)?)?;
        }
        let list = pod.sidecar.insist(LIST, &Bytes::new())?;
        let listed = str::from_utf8(&list)?.matches(r#""key":"#).count();
        ensure!(listed == KEYS, "the list has {listed} keys");
        let crowd = read_slowly(&pod, LIST, 130, Digest::of_list(), &list)?;
        ensure_admitted("slow lists", &crowd, 20)
    })
}

/// The sidecar keeps a value of this size, so all readers share one copy.
#[test]
fn slow_readers_of_a_cached_large_value_are_served_or_refused() -> Result<()> {
    run(DEFAULT_LIMIT, |pod| serve_large_value(&pod, MIB, 400, 100))
}

/// The sidecar downloads a value of this size for each reader.
#[test]
fn slow_readers_of_a_streamed_large_value_are_served_or_refused() -> Result<()> {
    run(DEFAULT_LIMIT, |pod| serve_large_value(&pod, 4 * MIB, 150, OBJECT_REQUESTS))
}

fn serve_large_value(pod: &Pod, bytes: usize, readers: usize, min_served: usize) -> Result<()> {
    const READ: &str = "GET /values/model";
    let value = content(0, bytes);
    pod.sidecar.insist("PUT /values/model", &value)?;
    ensure!(pod.sidecar.insist(READ, &Bytes::new())? == value, "a prompt reader got another value");
    let crowd = read_slowly(pod, READ, readers, Digest::default(), &value)?;
    ensure_admitted("slow readers of a large value", &crowd, min_served)
}

/// Slow uploads take all of the sidecar's slots for objects. Others then wait, with their bodies in its sockets.
#[test]
fn uploads_that_wait_are_served_or_refused() -> Result<()> {
    const UPLOAD: &str = "PUT /objects?ttl=2h";
    const WAITING: usize = 1_500;
    const UPLOADS_IN_A_ROUND: usize = 50;
    run(DEFAULT_LIMIT, |pod| {
        let upload = |content: &Bytes| pod.sidecar.begin(UPLOAD, content.clone(), Vec::new());
        let sessions_before = pod.daemon.connections()?;
        let mut slow = Vec::new();
        for seed in 0..OBJECT_REQUESTS {
            slow.push(upload(&content(seed, 4 * MIB))?);
        }
        wait::until_true("each slow upload to have its session with the daemon", || {
            pace::slow_round(&mut slow)?;
            Ok(pod.daemon.connections()? >= sessions_before + OBJECT_REQUESTS)
        })?;

        let object = content(OBJECT_REQUESTS, 256 * KIB);
        let mut waiting = Vec::new();
        while waiting.len() < WAITING {
            for _ in 0..UPLOADS_IN_A_ROUND {
                waiting.push(upload(&object)?);
            }
            pace::prompt_round(&mut waiting)?;
            pace::slow_round(&mut slow)?;
        }
        pod.container.while_growing(|| {
            pace::prompt_round(&mut waiting)?;
            pace::slow_round(&mut slow)
        })?;
        ensure!(!waiting.iter().any(Exchange::is_admitted), "an upload has not had to wait");

        pace::promptly_until("the answers to slow uploads", &mut slow, Exchange::has_ended)?;
        ensure_admitted("slow uploads", &slow, OBJECT_REQUESTS)?;
        pace::promptly_until("the answers to waiting uploads", &mut waiting, Exchange::has_ended)?;
        // On a slow machine, all of them have timed out by now. A retry must then succeed.
        ensure_admitted("waiting uploads", &waiting, 0)?;
        pod.sidecar.insist(UPLOAD, &object).map(drop)
    })
}

/// As under systemd, the sidecar sees the whole hierarchy of cgroups.
#[test]
fn a_sidecar_outside_a_container_finds_its_limit() -> Result<()> {
    Container::run(48 * MIB, |container| {
        let daemon = large_daemon()?;
        let sidecar = Sidecar::start(&container.cgroup.joiner(), &daemon)?;
        bystander::at_sidecar(&sidecar, &Dialer::new(&daemon)?, || {
            ensure_admitted("subscribers", &subscribe(&sidecar, "news", 3_000)?, 1_000)
        })
    })
}

/// Opens subscriptions, and waits until each is admitted or refused.
fn subscribe(sidecar: &Sidecar, topic: &str, count: usize) -> Result<Vec<Exchange<Events>>> {
    // More connections at once could overflow the listener's backlog.
    const AT_ONCE: usize = 100;
    let mut crowd = Vec::new();
    while crowd.len() < count {
        for _ in 0..AT_ONCE.min(count - crowd.len()) {
            crowd.push(sidecar.subscribe(topic)?);
        }
        pace::promptly_until("an answer", &mut crowd, |it| it.is_admitted() || it.has_ended())?;
    }
    Ok(crowd)
}

/// Lets many clients read the same response, slowly at first. Each that is not refused must get all of `expected`.
fn read_slowly(
    pod: &Pod,
    request: &str,
    count: usize,
    digest: Digest,
    expected: &[u8],
) -> Result<Vec<Exchange<Digest>>> {
    let mut crowd = Vec::new();
    for _ in 0..count {
        crowd.push(pod.sidecar.begin(request, Bytes::new(), digest.clone())?);
    }
    let mut most_at_once = 0;
    pod.container.while_growing(|| {
        most_at_once = most_at_once.max(crowd.iter().filter(|it| it.is_admitted() && !it.has_ended()).count());
        pace::slow_round(&mut crowd)
    })?;
    pace::promptly_until("the end of their responses", &mut crowd, Exchange::has_ended)?;
    ensure!(most_at_once > 1, "no responses have overlapped");

    let mut whole = digest;
    whole.extend(expected)?;
    let wrong = crowd.iter().filter(|it| it.is_admitted() && it.body.hash() != whole.hash()).count();
    ensure!(wrong == 0, "{wrong} clients got a wrong or incomplete response");
    Ok(crowd)
}
