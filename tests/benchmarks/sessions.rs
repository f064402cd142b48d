//! 10,000 sessions that come and go, with the default configuration of the daemon: its memory, rejections and readiness,
//! and the latency of another client.
//!
//! Each session sends pings. The other client publishes a message and waits until it arrives, again and again.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use bytes::{Bytes, BytesMut};
use overlay_protocol::codec;
use overlay_protocol::config::{Overlay, Profile};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::TenantId;
use overlay_protocol::record::Publish;
use overlay_tests::daemon::Daemon;
use overlay_tests::http;
use overlay_tests::process::cpu_time;
use overlay_tests::wait::now;
use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};

use crate::Scale;
use crate::dialect::{CLIENT, Dialect, Reach, await_frame, read_buffer};
use crate::figures::percentile;
use crate::link::Link;
use crate::machine::Cores;

const SESSIONS: u32 = 10_000;
const SPAN: Duration = Duration::from_secs(600);
/// Time before the sessions come.
const ALONE: Duration = Duration::from_secs(20);
/// Sessions that are replaced each second: every one several times, so that memory which only the first replacement
/// takes does not look like a leak.
const CHURN: u32 = 80;
/// Interval of pings: a third of the default idle timeout, as the protocol requires.
const PING: Duration = Duration::from_secs(5);
/// Interval of the messages of the other client.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(50);
/// Time between two lines of the table.
const LINE: Duration = Duration::from_secs(60);
/// Interval of requests for `/readyz`.
const READYZ_INTERVAL: Duration = Duration::from_secs(1);

/// Latencies and answers of `/readyz` since the last line.
#[derive(Default)]
struct Observed {
    /// Milliseconds from publishing a message until it arrives.
    latencies: Vec<f64>,
    ready: u32,
    unready: Vec<String>,
}

/// Runs the benchmark and prints a table.
pub(crate) fn rows(cores: &Cores, scale: Scale) -> Result<()> {
    let daemon = cores.start_servers(|| {
        Daemon::start(Profile::Macronode, |config| {
            config.overlay = Overlay::defaults(Profile::Macronode, config.overlay.listen);
        })
    })?;
    let oap = Dialect::Oap(daemon.token(CLIENT)?);
    let reach = Reach::new("overlay-daemon", daemon.address, oap, &daemon.authority)?;
    let seen = Mutex::new(Observed::default());
    let over = AtomicBool::new(false);
    println!(
        "\n{} sessions, {CHURN} of them replaced each second, pings every {PING:?}, default limits",
        scale.count(SESSIONS)
    );
    std::thread::scope(|scope| {
        let probe = scope.spawn(|| measure_latency(&reach, &seen, &over));
        let look = scope.spawn(|| watch_readiness(&daemon, &seen, &over));
        let crowd = crowd(&daemon, &reach, scale, &seen);
        over.store(true, Ordering::Relaxed);
        let ended = |joined: std::thread::Result<Result<()>>| joined.map_err(|_| anyhow!("a thread panicked"))?;
        crowd.and(ended(probe.join())).and(ended(look.join()))
    })
}

fn crowd(daemon: &Daemon, reach: &Reach, scale: Scale, seen: &Mutex<Observed>) -> Result<()> {
    println!(
        "| s | sessions | came and went | rejected or lost | rejected_total | RSS MiB | /readyz 200 of | latency p50, p99 ms | daemon, generator: % of a core |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
    let mut crowd = Crowd::new(reach)?;
    crowd.turn_until(now() + scale.time(ALONE))?;
    line(daemon, &crowd, seen, "alone")?;
    for _ in 0..scale.count(SESSIONS) {
        crowd.come()?;
        crowd.turn()?;
    }
    crowd.turn_until(now() + PING)?;
    line(daemon, &crowd, seen, "all here")?;
    let began = now();
    crowd.churn_from = Some((began, 0));
    let span = scale.time(SPAN);
    while began.elapsed() < span {
        let until = (began.elapsed() + scale.time(LINE)).min(span);
        crowd.turn_until(began + until)?;
        line(daemon, &crowd, seen, &format!("{}", began.elapsed().as_secs()))?;
    }
    Ok(())
}

fn line(daemon: &Daemon, crowd: &Crowd<'_>, seen: &Mutex<Observed>, when: &str) -> Result<()> {
    let mut seen = std::mem::take(&mut *seen.lock().map_err(|_| anyhow!("a thread panicked"))?);
    seen.latencies.sort_by(f64::total_cmp);
    let part = |before: Duration, after: Duration| (after - before).as_secs_f64() * 100.0;
    let mut used = crowd.used.lock().map_err(|_| anyhow!("a thread panicked"))?;
    let at = now();
    let server = daemon.cpu_time()?;
    let own = cpu_time(std::process::id())?;
    let elapsed = used.0.elapsed().as_secs_f64();
    let server_part = part(used.1, server) / elapsed;
    let own_part = part(used.2, own) / elapsed;
    *used = (at, server, own);
    println!(
        "| {when} | {} | {} | {} | {} | {:.1} | {} of {} | {:.1}, {:.1} | {server_part:.0}, {own_part:.0} |",
        crowd.open,
        crowd.gone,
        crowd.rejected,
        daemon.metric("overlay_rejected_total")?,
        daemon.resident_kib()? as f64 / 1_024.0,
        seen.ready,
        seen.ready as usize + seen.unready.len(),
        percentile(&seen.latencies, 50),
        percentile(&seen.latencies, 99),
    );
    for body in seen.unready {
        println!("/readyz: {body}");
    }
    Ok(())
}

/// Requests `/readyz` once a second.
fn watch_readiness(daemon: &Daemon, seen: &Mutex<Observed>, over: &AtomicBool) -> Result<()> {
    while !over.load(Ordering::Relaxed) {
        let answer = http::get(daemon.admin, "/readyz");
        let mut seen = seen.lock().map_err(|_| anyhow!("a thread panicked"))?;
        match answer {
            Ok(answer) if answer.status == 200 => seen.ready += 1,
            Ok(answer) => seen.unready.push(answer.body),
            Err(error) => seen.unready.push(format!("{error:#}")),
        }
        drop(seen);
        std::thread::park_timeout(READYZ_INTERVAL);
    }
    Ok(())
}

/// Publishes messages to itself at a steady pace.
fn measure_latency(reach: &Reach, seen: &Mutex<Observed>, over: &AtomicBool) -> Result<()> {
    let mut link = reach.open(1)?;
    let Dialect::Oap(token) = &reach.dialect else { return Ok(()) };
    let open = |op: &str| format!("{{\"op\":{op}}}");
    for (stream, op) in
        [(3, open("\"subscribe\",\"topics\":[\"probe\"]")), (5, open("\"publish\",\"topic\":\"probe\""))]
    {
        let start = Frame::new(Flags::REQ | Flags::START, AppProto::PUBSUB, TenantId(0), stream, Bytes::from(op));
        link.send(&codec::encoded(&Frame { cap: token.clone(), ..start })?)?;
        anyhow::ensure!(await_frame(&mut link)?.code == 200, "a stream of the other client was rejected");
    }
    let message = Frame::new(Flags::REQ, AppProto::PUBSUB, TenantId(0), 5, Publish::message("probe").encode());
    let message = codec::encoded(&message)?;
    while !over.load(Ordering::Relaxed) {
        let sent = now();
        link.send(&message)?;
        let mut answered = false;
        let mut came = false;
        while !answered || !came {
            let frame = await_frame(&mut link)?;
            anyhow::ensure!(frame.code == 200 || frame.flags.has(Flags::EVENT), "the other client got {}", frame.code);
            answered |= frame.flags.has(Flags::RESP);
            came |= frame.flags.has(Flags::EVENT);
        }
        let took = sent.elapsed();
        let mut seen = seen.lock().map_err(|_| anyhow!("a thread panicked"))?;
        seen.latencies.push(took.as_secs_f64() * 1e3);
        drop(seen);
        std::thread::park_timeout(MESSAGE_INTERVAL.saturating_sub(took));
    }
    Ok(())
}

/// The sessions that come and go.
struct Crowd<'a> {
    reach: &'a Reach,
    poll: rustix::fd::OwnedFd,
    /// In the order in which they came. `None` if the session has ended.
    links: Vec<Option<Link>>,
    /// Times of the next pings, with the index of their session.
    due: VecDeque<(Instant, usize)>,
    oldest: usize,
    churn_from: Option<(Instant, u32)>,
    open: u32,
    gone: u32,
    rejected: u32,
    ping: Bytes,
    buffer: Vec<u8>,
    /// When the last line was printed, and the CPU time of daemon and load generator at that time.
    used: Mutex<(Instant, Duration, Duration)>,
}

impl<'a> Crowd<'a> {
    fn new(reach: &'a Reach) -> Result<Self> {
        Ok(Self {
            reach,
            poll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            links: Vec::new(),
            due: VecDeque::new(),
            oldest: 0,
            churn_from: None,
            open: 0,
            gone: 0,
            rejected: 0,
            ping: codec::encoded(&Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, Bytes::new()))?,
            buffer: read_buffer(),
            used: Mutex::new((now(), Duration::ZERO, Duration::ZERO)),
        })
    }

    fn come(&mut self) -> Result<()> {
        let index = self.links.len();
        match self.reach.open(2 + u32::try_from(index)?) {
            Ok(link) => {
                link.unblock()?;
                epoll::add(&self.poll, &link.socket, EventData::new_u64(index as u64), EventFlags::IN)?;
                self.links.push(Some(link));
                self.due.push_back((now() + PING, index));
                self.open += 1;
            }
            Err(_) => {
                self.links.push(None);
                self.rejected += 1;
            }
        }
        Ok(())
    }

    /// Ends the oldest session.
    fn end_oldest(&mut self) {
        while let Some(link) = self.links.get_mut(self.oldest) {
            self.oldest += 1;
            if link.take().is_some() {
                self.open -= 1;
                self.gone += 1;
                return;
            }
        }
    }

    fn turn_until(&mut self, until: Instant) -> Result<()> {
        while now() < until {
            self.turn()?;
            if let Some((from, count)) = self.churn_from
                && from.elapsed() >= Duration::from_secs(1) * count / CHURN
            {
                self.churn_from = Some((from, count + 1));
                self.end_oldest();
                self.come()?;
            }
        }
        Ok(())
    }

    /// Sends pings that are due, and reads what has arrived.
    fn turn(&mut self) -> Result<()> {
        while let Some((at, index)) = self.due.front().copied() {
            if at > now() {
                break;
            }
            self.due.pop_front();
            let Some(link) = self.links.get_mut(index).and_then(Option::as_mut) else { continue };
            if link.queue(&self.ping).and_then(|()| link.flush()).is_err() {
                self.lose(index);
                continue;
            }
            self.due.push_back((at + PING, index));
        }
        let mut events = Vec::with_capacity(256);
        let wait = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };
        epoll::wait(&self.poll, rustix::buffer::spare_capacity(&mut events), Some(&wait))?;
        for event in events {
            let index = usize::try_from(event.data.u64()).context("an index")?;
            let Some(link) = self.links.get_mut(index).and_then(Option::as_mut) else { continue };
            match link.receive(&mut self.buffer) {
                // Only pongs arrive.
                Ok(_) => link.read = BytesMut::new(),
                Err(_) => self.lose(index),
            }
        }
        Ok(())
    }

    /// Counts a session that the daemon ended.
    fn lose(&mut self, index: usize) {
        self.links[index] = None;
        self.open -= 1;
        self.rejected += 1;
    }
}
