//! G-4: one daemon holds many TLS sessions that subscribe and publish. Once its history is full, its memory and its
//! requests in flight stay level, and it rejects fewer than 1 % of the requests.
//!
//! The history and all phases are measured in messages, so a slow machine only takes longer.

mod crowd;

use anyhow::{Result, ensure};
use overlay_protocol::config::Profile;
use overlay_tests::daemon::{Daemon, raise_open_files_limit};
use overlay_tests::wait::{self, now};

use self::crowd::{Answers, Crowd, MESSAGES_IN_A_ROUND};

/// The steady state has three phases of equal length. The last one is compared with the first.
const PHASES: usize = 3;
const SAMPLES_IN_A_PHASE: usize = 25;
/// The allocator moves a few MiB by itself. The table of message ids also doubles once, some time after it is full:
/// the slots of removed ids count as taken until it is rebuilt.
const MEMORY_TOLERANCE_PERCENT: u64 = 5;
const MIN_MEMORY_TOLERANCE_KIB: u64 = 3 * 1024;

struct Size {
    sessions: usize,
    messages_in_history: u32,
    messages_in_a_phase: usize,
}

/// The medians of a phase, and its answers.
#[derive(Debug)]
struct Phase {
    resident_kib: u64,
    requests_in_flight: u64,
    answers: Answers,
}

#[test]
#[ignore = "takes long: tests/run processes"]
fn hundreds_of_busy_sessions_stay_level() -> Result<()> {
    stays_level(&Size { sessions: 300, messages_in_history: 1_000, messages_in_a_phase: 3_000 })
}

/// By default, a daemon remembers ids for four minutes, which is 96,000 at the crowd's rate.
#[test]
#[ignore = "takes 11 minutes: tests/run ten-thousand-sessions"]
fn ten_thousand_busy_sessions_stay_level() -> Result<()> {
    stays_level(&Size { sessions: 10_000, messages_in_history: 96_000, messages_in_a_phase: 48_000 })
}

fn stays_level(size: &Size) -> Result<()> {
    raise_open_files_limit()?;
    let mut daemon = Daemon::start(Profile::Macronode, |config| {
        config.gossip.dedupe_entries = size.messages_in_history;
        config.gossip.dedupe_window_ms = 3_600_000;
    })?;
    let mut crowd = Crowd::connect(&daemon, size.sessions)?;
    fill_history(&daemon, &mut crowd, size)?;

    println!("| phase | sessions | requests | rejected | deliveries | resident MiB | in flight |");
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    let mut phases = Vec::new();
    for number in 1..=PHASES {
        let phase = run_phase(&daemon, &mut crowd, size.messages_in_a_phase)?;
        let sessions = daemon.connections()?;
        let Answers { requests, rejected, deliveries } = phase.answers;
        let resident_mib = phase.resident_kib / 1024;
        let in_flight = phase.requests_in_flight;
        println!("| {number} | {sessions} | {requests} | {rejected} | {deliveries} | {resident_mib} | {in_flight} |");
        phases.push(phase);
    }

    let first = &phases[0];
    let last = &phases[PHASES - 1];
    let tolerance_kib = (first.resident_kib * MEMORY_TOLERANCE_PERCENT / 100).max(MIN_MEMORY_TOLERANCE_KIB);
    ensure!(last.resident_kib <= first.resident_kib + tolerance_kib, "the memory grows: {phases:?}");
    // The gauge may still show the requests of the last round.
    let level = first.requests_in_flight + MESSAGES_IN_A_ROUND as u64;
    ensure!(last.requests_in_flight <= level, "overlay_inflight grows: {phases:?}");
    for Phase { answers, .. } in &phases {
        ensure!(answers.rejected * 100 < answers.requests, "1 % or more of the requests are rejected: {phases:?}");
    }
    daemon.assert_alive()
}

/// Publishes a tenth more than the history holds, and checks that the daemon has evicted the first messages.
fn fill_history(daemon: &Daemon, crowd: &mut Crowd, size: &Size) -> Result<()> {
    let messages = u64::from(size.messages_in_history) * 11 / 10;
    let began = now();
    let mut answers = Answers::default();
    while answers.requests - answers.rejected < messages {
        crowd.run_round(&mut answers)?;
        ensure!(answers.rejected < messages, "the history does not fill: {answers:?}");
    }
    wait::until_true("the daemon to evict the first messages", || {
        crowd.run_round(&mut answers)?;
        Ok(daemon.metric("overlay_history_seconds")? < began.elapsed().as_secs_f64())
    })
}

fn run_phase(daemon: &Daemon, crowd: &mut Crowd, messages: usize) -> Result<Phase> {
    let rounds_between_samples = messages.div_ceil(SAMPLES_IN_A_PHASE * MESSAGES_IN_A_ROUND);
    let mut answers = Answers::default();
    let mut resident_kib = Vec::new();
    let mut requests_in_flight = Vec::new();
    for _ in 0..SAMPLES_IN_A_PHASE {
        for _ in 0..rounds_between_samples {
            crowd.run_round(&mut answers)?;
        }
        resident_kib.push(daemon.resident_kib()?);
        requests_in_flight.push(daemon.metric("overlay_inflight")? as u64);
    }
    Ok(Phase { resident_kib: median(resident_kib), requests_in_flight: median(requests_in_flight), answers })
}

fn median(mut samples: Vec<u64>) -> u64 {
    samples.sort_unstable();
    samples[samples.len() / 2]
}
