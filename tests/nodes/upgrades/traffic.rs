//! A publisher and a subscriber in every pod of the mesh. They end with their pod, and begin again in the next one.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use overlay_tests::cluster::world::{APPS, World};
use overlay_tests::wait::{self, Poll};
use rustix::process::{Pid, Signal, kill_process};

const PODS: [&str; 3] = ["mesh-0", "mesh-1", "mesh-2"];
const TOPIC: &str = "upgrade";
/// The time between two messages of a publisher.
const PACE: Duration = Duration::from_millis(20);

/// The publisher and the subscriber of one pod. A message is the index of its publisher's run, and a number from 1 on.
struct Run {
    pod: &'static str,
    is_over: bool,
    accepted: u64,
    /// What the subscriber prints.
    output: PathBuf,
    /// For each run, what was accepted when the subscriber began.
    from: Vec<u64>,
    /// The same at the last checkpoint that it lived to see.
    until: Vec<u64>,
}

#[derive(Default)]
struct State {
    runs: Vec<Run>,
    is_stopping: bool,
}

impl State {
    /// What each run's publisher has been told is accepted.
    fn accepted(&self) -> Vec<u64> {
        self.runs.iter().map(|run| run.accepted).collect()
    }

    /// Every subscriber that runs must get these messages.
    fn checkpoint(&mut self, accepted: &[u64]) {
        for run in self.runs.iter_mut().filter(|run| !run.is_over) {
            run.until = accepted.to_vec();
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `change` under traffic, and checks that no message was lost, repeated or reordered.
pub(crate) fn during(world: &World, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let state = &Mutex::new(State::default());
    let everywhere = || {
        let is_busy = |run: &&Run| !run.is_over && run.accepted > 100;
        wait::until_true("traffic in every pod", || Ok(lock(state).runs.iter().filter(is_busy).count() == PODS.len()))
    };
    thread::scope(|scope| {
        let threads = PODS.map(|pod| scope.spawn(move || keep_running(world, pod, state)));
        let result = everywhere().and_then(|()| change()).and_then(|()| everywhere()).and_then(|()| {
            let accepted = lock(state).accepted();
            lock(state).checkpoint(&accepted);
            println!("       {} messages of {} publishers", accepted.iter().sum::<u64>(), accepted.len());
            wait::until("the last messages", || check(&lock(state).runs))
        });
        lock(state).is_stopping = true;
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a panic"))?).and(result)
    })
}

/// Waits until a message of each pod arrives at the next.
pub(crate) fn wait_until_connected(world: &World) -> Result<()> {
    for (from, to) in PODS.into_iter().zip(PODS.into_iter().cycle().skip(1)) {
        wait::until_true("a message to arrive", || {
            let Ok(subscriber) = world.subscribe(APPS, to, &["probe", "--count", "1", "--timeout", "10s"]) else {
                return Ok(false);
            };
            world.exec(APPS, from, &["pub", "probe", "hello"]).stdin(Stdio::null()).output()?;
            Ok(subscriber.finish().is_ok())
        })?;
    }
    Ok(())
}

fn keep_running(world: &World, pod: &'static str, state: &Mutex<State>) -> Result<()> {
    let mut previous = String::new();
    loop {
        let next = wait::until("a new pod to be ready", || {
            let accepted = lock(state).accepted();
            let new = world.pods(APPS, "mesh")?.into_iter().find(|p| p.name == pod && p.ready && p.uid != previous);
            // While this pod is being replaced, the next one to stop still has all of its drain before it.
            if new.is_none() {
                lock(state).checkpoint(&accepted);
            }
            Ok(if new.is_some() || lock(state).is_stopping { Poll::Ready(new) } else { Poll::Pending(pod.to_owned()) })
        })?;
        let Some(next) = next else { return Ok(()) };
        run(world, pod, &next.uid, state)?;
        previous = next.uid;
    }
}

fn run(world: &World, pod: &'static str, uid: &str, state: &Mutex<State>) -> Result<()> {
    let output = world.cluster.folder().join(uid);
    let errors = output.with_extension("errors");
    let mut subscribe = world.exec(APPS, pod, &["sub", TOPIC]);
    subscribe.stdin(Stdio::null()).stdout(fs::File::create(&output)?).stderr(fs::File::create(&errors)?);
    let mut subscriber = subscribe.spawn()?;
    wait::until_true("a subscription", || Ok(fs::read_to_string(&errors)?.contains("subscribed")))?;
    let index = {
        let mut state = lock(state);
        let from = state.accepted();
        state.runs.push(Run { pod, is_over: false, accepted: 0, output, from, until: Vec::new() });
        state.runs.len() - 1
    };
    let mut publish = world.exec(APPS, pod, &["pub", TOPIC, "--lines"]);
    let mut publisher = publish.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut lines = publisher.stdin.take().context("a pipe")?;
    let mut ids = BufReader::new(publisher.stdout.take().context("a pipe")?).lines();
    for number in (1..).take_while(|_| !lock(state).is_stopping) {
        if lines.write_all(format!("{index} {number}\n").as_bytes()).is_err() || ids.next().is_none() {
            break;
        }
        lock(state).runs[index].accepted = number;
        thread::park_timeout(PACE);
    }
    lock(state).runs[index].is_over = true;
    // The subscriber ends with its daemon.
    wait::until_true("the pod to end", || Ok(subscriber.try_wait()?.is_some() || lock(state).is_stopping))?;
    [publisher, subscriber].into_iter().try_for_each(stop)
}

fn stop(mut child: Child) -> Result<()> {
    if child.try_wait()?.is_none() {
        kill_process(Pid::from_child(&child), Signal::TERM)?;
    }
    Ok(child.wait().map(drop)?)
}

/// Pending while a subscriber that runs lacks the last messages.
fn check(runs: &[Run]) -> Result<Poll<()>> {
    let mut faults = Vec::new();
    let mut pending = None;
    for (index, run) in runs.iter().enumerate() {
        let mut received: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
        for line in fs::read_to_string(&run.output)?.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let (publisher, number) = line.split_once(' ').context("not a message")?;
            received.entry(publisher.parse()?).or_default().push(number.parse()?);
        }
        for (publisher, source) in runs.iter().enumerate() {
            let who = format!("run {index} in {} from run {publisher} in {}", run.pod, source.pod);
            let numbers = received.remove(&publisher).unwrap_or_default();
            let last = run.until.get(publisher).copied().max(numbers.last().copied());
            let wrong = numbers.windows(2).find(|pair| pair[1] <= pair[0]);
            faults.extend(wrong.map(|pair| format!("{who}: repeated or reordered: {pair:?}")));
            // One more may have been under way when the subscriber began.
            let first = run.from.get(publisher).map_or(1, |accepted| accepted + 2);
            let mut due = first..=last.unwrap_or(0);
            if let Some(lost) = due.find(|number| !numbers.contains(number)) {
                let fault =
                    format!("{who}: lacks {lost} of {first} to {}, and ends at {:?}", due.end(), numbers.last());
                if run.is_over { faults.push(fault) } else { pending = Some(fault) }
            }
        }
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(pending.map_or(Poll::Ready(()), Poll::Pending))
}
