//! A router of zenoh and its clients, over mutual TLS and without scouting. All else is zenoh's default, which
//! batches messages.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail, ensure};
use serde_json::{Value, json};
use zenoh::bytes::ZBytes;
use zenoh::qos::CongestionControl;
use zenoh::sample::Sample;
use zenoh::{Config, Session, Wait as _};

const TOPIC: &str = "bench";
/// How often, and how many times, the publisher looks whether messages have arrived.
const POLL: Duration = Duration::from_millis(10);
const POLLS: u32 = 3_000;

/// Routes until the process is killed. The first line of output is the port.
pub fn router(trust: &Path) -> Result<()> {
    let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let _router = open("router", "listen", address, &tls(trust, Some("listen")))?;
    println!("{}", address.port());
    loop {
        thread::park();
    }
}

/// Publishes at full speed until standard input ends, and answers each line of it with the deliveries so far. Then
/// prints all deliveries, and in a further line those that are lost. A session of zenoh can end under this load, and
/// lacks the messages until it has connected again.
pub fn clients(trust: &Path, router: SocketAddr, subscribers: usize, bytes: usize) -> Result<()> {
    let subscribers = (0..subscribers).map(|_| Subscriber::new(connect(trust, router)?, bytes));
    let subscribers = subscribers.collect::<Result<Vec<_>>>()?;
    let anonymous = open("client", "connect", router, &tls(trust, None));
    ensure!(anonymous.is_err(), "the router accepts a client without a certificate");

    let session = connect(trust, router)?;
    let publisher = session.declare_publisher(TOPIC).congestion_control(CongestionControl::Block);
    let publisher = publisher.wait().map_err(Error::from_boxed)?;
    let put = |payload: ZBytes| publisher.put(payload).wait().map_err(Error::from_boxed);
    let probe = || {
        put(ZBytes::new())?;
        Ok(subscribers.iter().all(|subscriber| subscriber.received.probe.load(Relaxed)))
    };
    // The router does not confirm a subscription.
    wait_until("every subscription is active", probe)?;

    let counters: Vec<_> = subscribers.iter().map(|subscriber| Arc::clone(&subscriber.received)).collect();
    let reporter = thread::spawn(move || {
        for _ in std::io::stdin().lines().map_while(Result::ok) {
            println!("{}", counters.iter().map(|received| received.messages.load(Relaxed)).sum::<u64>());
        }
    });
    let payload = ZBytes::from(vec![7_u8; bytes]);
    let mut published = 0;
    while !reporter.is_finished() {
        put(payload.clone())?;
        published += 1;
    }
    reporter.join().map_err(|_| anyhow!("standard output is closed"))?;
    // Messages stay in order, so a subscriber that gets a new probe has all that it will get.
    for subscriber in &subscribers {
        subscriber.received.probe.store(false, Relaxed);
    }
    wait_until("every subscriber has caught up", probe)?;
    let delivered: u64 = subscribers.iter().map(|subscriber| subscriber.received.messages.load(Relaxed)).sum();
    println!("{delivered}");
    println!("{}", published * subscribers.len() as u64 - delivered);
    Ok(())
}

/// A subscriber with a session, and so a connection, of its own.
struct Subscriber {
    received: Arc<Received>,
    _session: Session,
}

#[derive(Default)]
struct Received {
    /// Whether an empty message has arrived.
    probe: AtomicBool,
    /// Messages of the expected size.
    messages: AtomicU64,
}

impl Subscriber {
    fn new(session: Session, bytes: usize) -> Result<Self> {
        let received = Arc::new(Received::default());
        let counter = Arc::clone(&received);
        let count = move |sample: Sample| {
            if sample.payload().len() == bytes {
                counter.messages.fetch_add(1, Relaxed);
            } else if sample.payload().is_empty() {
                counter.probe.store(true, Relaxed);
            }
        };
        session.declare_subscriber(TOPIC).callback(count).background().wait().map_err(Error::from_boxed)?;
        Ok(Self { received, _session: session })
    }
}

/// Opens a session whose only neighbour is the router.
fn connect(trust: &Path, router: SocketAddr) -> Result<Session> {
    let session = open("client", "connect", router, &tls(trust, Some("connect")))?;
    let routers = session.info().routers_zid().wait().count();
    let peers = session.info().peers_zid().wait().count();
    ensure!((routers, peers) == (1, 0), "a client is connected to {routers} routers and {peers} peers");
    Ok(session)
}

/// Opens a session. `side` is `listen` or `connect`.
fn open(mode: &str, side: &str, address: SocketAddr, tls: &Value) -> Result<Session> {
    let config = json!({
        "mode": mode,
        side: {"endpoints": [format!("tls/{address}")]},
        "scouting": {"multicast": {"enabled": false}, "gossip": {"enabled": false}},
        "transport": {"link": {"tls": tls}},
    });
    Config::from_json5(&config.to_string()).and_then(|config| zenoh::open(config).wait()).map_err(Error::from_boxed)
}

/// Settings of TLS, with a certificate for `side`.
fn tls(trust: &Path, side: Option<&str>) -> Value {
    // The certificates name SPIFFE ids, not hosts.
    let mut tls = json!({"root_ca_certificate": trust.join("ca.crt"), "verify_name_on_connect": false});
    if let Some(side) = side {
        tls["enable_mtls"] = json!(true);
        tls[format!("{side}_certificate")] = json!(trust.join("tls.crt"));
        tls[format!("{side}_private_key")] = json!(trust.join("tls.key"));
    }
    tls
}

fn wait_until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    for _ in 0..POLLS {
        if holds()? {
            return Ok(());
        }
        thread::sleep(POLL);
    }
    bail!("timed out waiting until {what}")
}
