//! `overlay-daemon pub` and `sub` at some daemons of a mesh. A message has the time at which `pub` was given it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write, pipe};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_tests::local_mesh::Daemon;
use overlay_tests::process::Process;
use overlay_tests::{programs, wait};
use serde_json::Value;

pub(super) const SUBSCRIBERS: usize = 8;
const PUBLISHERS: usize = 5;
/// A message that has not come this long after the last one was published counts as missing.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Far more lines than the subscribers print in a run.
const MAX_LINES: usize = 65_536;

/// What the subscribers got.
pub(super) struct Delivery {
    /// One for each message and subscriber, sorted.
    pub(super) latencies_ms: Vec<f64>,
    pub(super) gaps: usize,
}

/// A line of a subscriber's output.
struct Line {
    subscriber: usize,
    at: Instant,
    text: String,
}

#[derive(Default)]
pub(super) struct Clients {
    inputs: Vec<PipeWriter>,
    outputs: Vec<PipeReader>,
    processes: Vec<Process>,
}

impl Clients {
    /// Starts a subscriber at each daemon, and a publisher at the first ones.
    pub(super) fn start(daemons: &[&Daemon], topic: &str) -> Result<Self> {
        let program = programs::built("overlay-daemon")?;
        let mut clients = Self::default();
        for daemon in daemons.iter().take(PUBLISHERS) {
            let (reader, writer) = pipe()?;
            clients.processes.push(Process::start(
                "pub",
                &program,
                &daemon.file(&format!("pub-{topic}")),
                |command| {
                    command.args(["pub", topic, "--lines", "--quiet", "--timeout", "1m"]);
                    command.arg("--socket").arg(&daemon.socket).stdin(reader);
                },
            )?);
            clients.inputs.push(writer);
        }
        for daemon in daemons {
            let (reader, writer) = pipe()?;
            let process = Process::start("sub", &program, &daemon.file(&format!("sub-{topic}")), |command| {
                command.args(["sub", topic, "--output", "json", "--socket"]).arg(&daemon.socket).stdout(writer);
            })?;
            wait::until_text("subscribed", || Ok(process.log()))?;
            clients.processes.push(process);
            clients.outputs.push(reader);
        }
        Ok(clients)
    }

    /// Lets the publishers take turns, and waits for their messages.
    pub(super) fn deliver(self, count: u32, pause: Duration) -> Result<Delivery> {
        let Self { inputs, outputs, processes } = self;
        thread::scope(|scope| {
            // The readers end with the processes, so those must end first, also after an error.
            let _processes = processes;
            let (sender, lines) = sync_channel(MAX_LINES);
            for (subscriber, output) in outputs.into_iter().enumerate() {
                let sender = sender.clone();
                scope.spawn(move || read(subscriber, output, &sender));
            }
            let began = wait::now();
            for mut input in inputs.iter().cycle().take(count as usize) {
                input.write_all(format!("{}\n", began.elapsed().as_micros()).as_bytes())?;
                thread::sleep(pause);
            }
            drop(inputs);
            collect(&lines, began, count as usize * SUBSCRIBERS)
        })
    }
}

fn read(subscriber: usize, output: PipeReader, lines: &SyncSender<Line>) -> Result<()> {
    for text in BufReader::new(output).lines() {
        lines.send(Line { subscriber, at: wait::now(), text: text? })?;
    }
    Ok(())
}

fn collect(lines: &Receiver<Line>, began: Instant, expected: usize) -> Result<Delivery> {
    let waiting_since = wait::now();
    let mut latencies = BTreeMap::new();
    let mut gaps = 0;
    while latencies.len() < expected {
        let Ok(line) = lines.recv_timeout(TIMEOUT.saturating_sub(waiting_since.elapsed())) else { break };
        let event: Value = serde_json::from_str(&line.text)?;
        gaps += usize::from(event.get("gap").is_some());
        if let Some(payload) = event["payload"].as_str() {
            let sent_at = began + Duration::from_micros(payload.trim().parse()?);
            latencies.entry((line.subscriber, sent_at)).or_insert(line.at - sent_at);
        }
    }
    let mut latencies_ms: Vec<f64> = latencies.values().map(|latency| latency.as_secs_f64() * 1e3).collect();
    latencies_ms.sort_by(f64::total_cmp);
    Ok(Delivery { latencies_ms, gaps })
}
