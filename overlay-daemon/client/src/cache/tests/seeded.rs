//! Draws overlapping reads, loads, failures, invalidations and outages for the caches of a client in memory, in virtual
//! time. Rows only rise, and the rules are those of [the module](crate::cache). `OVERLAY_SEEDS` may name other seeds, such as
//! `200..900`.

use std::collections::{BTreeMap, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet, yield_now};

use crate::{Cache, Client};

const KEYS: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 300;
/// The first two caches load from the database, and share a topic. This one loads from the first, and has its own topic.
const OUTER: usize = 2;
const SITUATIONS: &str = "hit,shared,shared in an outage,many,left out,shared absence,nested,failed,panicked,cancelled,overtaken,stuck,reentered";

/// An error is the number of the read whose load has failed.
type Rows = Cache<u64, usize>;
type PerKey = BTreeMap<String, u64>;

tokio::task_local! {
    /// The number of the read on whose behalf a loader runs.
    static READ: usize;
}

#[derive(Clone, Copy, PartialEq)]
enum Fate {
    Return,
    LeaveOut,
    Fail,
    Panic,
}

#[derive(Default)]
struct Replica {
    /// The rows at the last invalidations.
    arrived: PerKey,
    returned: PerKey,
    keys_read: u64,
}

#[derive(Default)]
struct ReadState {
    has_loaded: bool,
    is_open: bool,
    is_inner: bool,
}

#[derive(Default)]
struct State {
    random: fastrand::Rng,
    caches: Vec<Rows>,
    database: PerKey,
    /// How often a load has left each key out.
    left_out: PerKey,
    replicas: [Replica; 3],
    is_in_outage: bool,
    reads: Vec<ReadState>,
    loads: Vec<oneshot::Sender<Fate>>,
    faults: Vec<String>,
    situations: Vec<&'static str>,
}

fn row(rows: &PerKey, key: &str) -> u64 {
    rows.get(key).copied().unwrap_or_default()
}

fn raise(rows: &mut PerKey, key: &str, to: u64) {
    rows.insert(key.to_owned(), row(rows, key).max(to));
}

#[derive(Clone, Default)]
struct World(Arc<Mutex<State>>);

impl World {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn below(&self, limit: usize) -> usize {
        self.state().random.usize(..limit)
    }

    fn note(&self, situation: &'static str) {
        self.state().situations.push(situation);
    }

    fn cache(&self, replica: usize) -> Rows {
        self.state().caches[replica].clone()
    }

    fn open(&self, client: &Client, replica: usize) {
        let for_one = self.clone();
        let for_many = self.clone();
        let load = move |key: String| {
            let rows = for_one.clone().load(replica, vec![key.clone()]);
            async move { rows.await?.remove(&key).ok_or(READ.get()) }
        };
        let topic = if replica == OUTER { "pages" } else { "rows" };
        let builder = client.cache(topic.parse().unwrap(), load).with_max_entries([2, 10][self.below(2)]);
        let builder = builder.with_load_many(move |keys| for_many.clone().load(replica, keys));
        let ttl = [Duration::from_millis(2_500), Duration::MAX][self.below(2)];
        self.state().caches.push(builder.with_ttl(ttl).build());
    }

    async fn load(self, replica: usize, keys: Vec<String>) -> Result<HashMap<String, u64>, usize> {
        let number = READ.get();
        self.state().reads[number].has_loaded = true;
        if replica == OUTER {
            self.note("nested");
            self.state().replicas[0].keys_read += keys.len() as u64;
            let rows = self.cache(0).get_many(&keys).await?;
            self.note_left_out(&keys, &rows);
            return Ok(rows);
        }
        let mut rows: HashMap<_, _> = keys.iter().map(|key| (key.clone(), row(&self.state().database, key))).collect();
        let is_inner = self.state().reads[number].is_inner;
        match self.below(20) {
            0 if !is_inner => {
                self.note("stuck");
                self.state().reads[number].is_open = false;
                std::future::pending::<()>().await;
            }
            1 if !is_inner => {
                self.note("reentered");
                self.clone().read(replica, vec![keys[0].clone()], true).await;
            }
            _ => {}
        }
        let (end, ended) = oneshot::channel();
        self.state().loads.push(end);
        match ended.await.unwrap() {
            Fate::Return => {}
            Fate::LeaveOut => drop(rows.remove(&keys[0])),
            Fate::Fail => return Err(number),
            Fate::Panic => std::panic::resume_unwind(Box::new(number)),
        }
        if rows.iter().any(|(key, loaded)| *loaded < row(&self.state().replicas[replica].arrived, key)) {
            self.note("overtaken");
        }
        self.note_left_out(&keys, &rows);
        Ok(rows)
    }

    fn note_left_out(&self, keys: &[String], rows: &HashMap<String, u64>) {
        for key in keys.iter().filter(|key| !rows.contains_key(*key)) {
            *self.state().left_out.entry(key.clone()).or_default() += 1;
        }
    }

    /// The future is boxed, because a loader may read.
    fn read(self, replica: usize, keys: Vec<String>, is_inner: bool) -> futures::future::BoxFuture<'static, ()> {
        async move {
            let (read, floors, is_in_outage) = self.begin_read(replica, &keys, is_inner);
            let cache = self.cache(replica);
            let hits = cache.stats().hits;
            let left_out = self.state().left_out.clone();
            let call = async {
                match &keys[..] {
                    [key] => cache.get(key).await.map(|row| HashMap::from([(key.clone(), row)])),
                    _ => cache.get_many(&keys).await,
                }
            };
            let mut call = Box::pin(AssertUnwindSafe(READ.scope(read.number, call)).catch_unwind());
            let first_poll = futures::poll!(&mut call);
            let is_hit = cache.stats().hits > hits;
            let outcome = if let std::task::Poll::Ready(outcome) = first_poll { outcome } else { call.await };

            let mut state = self.state();
            let has_loaded = state.reads[read.number].has_loaded;
            let situation = match outcome {
                Ok(Ok(rows)) => {
                    for (key, &got) in &rows {
                        if got < row(&floors, key) {
                            state.faults.push(format!("a read of {key} got {got}, which is older than {floors:?}"));
                        }
                        raise(&mut state.replicas[replica].returned, key, got);
                    }
                    let is_lost =
                        |key: &String| !rows.contains_key(key) && row(&state.left_out, key) == row(&left_out, key);
                    match () {
                        () if keys.iter().any(is_lost) => "FAULT: a key is missing that no load has left out meanwhile",
                        () if rows.len() < keys.len() && has_loaded => "left out",
                        () if rows.len() < keys.len() => "shared absence",
                        () if keys.len() > 1 => "many",
                        () if is_hit => "hit",
                        () if has_loaded => "loaded",
                        () if is_in_outage => "shared in an outage",
                        () => "shared",
                    }
                }
                Ok(Err(number)) if number == read.number => "failed",
                Err(panic) if panic.downcast_ref() == Some(&read.number) => "panicked",
                Ok(Err(_)) | Err(_) => "FAULT: a read got a failure that is not its own",
            };
            state.situations.push(situation);
        }
        .boxed()
    }

    /// Also returns the oldest rows that the read may get, and whether there is an outage.
    fn begin_read(&self, replica: usize, keys: &[String], is_inner: bool) -> (OpenRead, PerKey, bool) {
        let mut state = self.state();
        state.replicas[replica].keys_read += keys.len() as u64;
        let mut floors = if state.is_in_outage { state.database.clone() } else { PerKey::new() };
        let Replica { arrived, returned, .. } = &state.replicas[replica];
        for key in keys {
            raise(&mut floors, key, row(arrived, key).max(row(returned, key)));
        }
        state.reads.push(ReadState { has_loaded: false, is_open: true, is_inner });
        (OpenRead { world: self.clone(), number: state.reads.len() - 1 }, floors, state.is_in_outage)
    }

    fn end_load(&self) {
        let count = self.state().loads.len();
        if count > 0 {
            let index = self.below(count);
            let fate = [Fate::LeaveOut, Fate::Fail, Fate::Panic].get(self.below(10)).copied().unwrap_or(Fate::Return);
            let _ = self.state().loads.remove(index).send(fate);
        }
    }

    async fn invalidate(&self) {
        let writer = self.below(3);
        let key = KEYS.get(self.below(4));
        match key {
            Some(key) => self.cache(writer).invalidate([*key]).await.unwrap(),
            None => self.cache(writer).clear().await.unwrap(),
        }
        let mut state = self.state();
        let State { replicas, database, .. } = &mut *state;
        let reached = if writer == OUTER { &mut replicas[OUTER..] } else { &mut replicas[..OUTER] };
        for replica in reached {
            for key in key.map_or(&KEYS[..], std::slice::from_ref) {
                raise(&mut replica.arrived, key, row(database, key));
            }
        }
    }

    async fn step(&self, client: &Client, tasks: &mut JoinSet<()>, callers: &mut Vec<AbortHandle>) {
        match self.below(100) {
            0..40 => {
                let first = self.below(KEYS.len());
                let count = [1, 1, 2, 3][self.below(4)];
                let keys = KEYS.iter().cycle().skip(first).take(count).map(ToString::to_string).collect();
                callers.push(tasks.spawn(self.clone().read(self.below(3), keys, false)));
            }
            40..70 => self.end_load(),
            70..82 => {
                let key = KEYS[self.below(KEYS.len())];
                *self.state().database.entry(key.to_owned()).or_default() += 1;
            }
            82..89 => self.invalidate().await,
            89..94 => tokio::time::advance(Duration::from_millis([300, 1_000][self.below(2)])).await,
            94..97 => {
                let is_in_outage = self.below(3) == 0;
                self.state().is_in_outage = is_in_outage;
                client.set_current(!is_in_outage).unwrap();
            }
            _ => {
                callers.retain(|caller| !caller.is_finished());
                if !callers.is_empty() {
                    self.note("cancelled");
                    callers.swap_remove(self.below(callers.len())).abort();
                }
            }
        }
        // Otherwise the next step comes before any caller has noticed this one.
        if self.below(4) > 0 {
            yield_now().await;
        }
    }

    fn open_reads(&self) -> usize {
        self.state().reads.iter().filter(|read| read.is_open).count()
    }
}

/// Ends a read when it is dropped, as a cancelled one is.
struct OpenRead {
    world: World,
    number: usize,
}

impl Drop for OpenRead {
    fn drop(&mut self) {
        self.world.state().reads[self.number].is_open = false;
    }
}

/// Returns the situations that came about.
async fn run(seed: u64) -> Vec<&'static str> {
    let client = Client::in_memory();
    let world = World::default();
    world.state().random.seed(seed);
    for replica in 0..=OUTER {
        world.open(&client, replica);
    }
    let mut tasks = JoinSet::new();
    let mut callers = Vec::new();
    for _ in 0..STEPS {
        world.step(&client, &mut tasks, &mut callers).await;
    }
    for _ in 0..STEPS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if world.open_reads() == 0 {
            break;
        }
        while !world.state().loads.is_empty() {
            world.end_load();
        }
    }
    assert_eq!(world.open_reads(), 0, "seed {seed}: callers hang");
    tasks.shutdown().await;

    let state = std::mem::take(&mut *world.state());
    assert_eq!(state.faults.first(), None, "seed {seed}");
    assert_eq!(state.situations.iter().find(|situation| situation.starts_with("FAULT")), None, "seed {seed}");
    for (cache, replica) in state.caches.iter().zip(&state.replicas) {
        let stats = cache.stats();
        assert_eq!(stats.hits + stats.misses + stats.bypassed, replica.keys_read, "seed {seed}");
        assert!(!cache.has_flights(), "seed {seed}: a flight outlasts its callers");
    }
    state.situations
}

#[tokio::test(start_paused = true)]
async fn no_read_is_stale_and_no_caller_hangs() {
    let range = std::env::var("OVERLAY_SEEDS").ok().filter(|range| range != "all");
    let (first, end) = range.as_deref().unwrap_or("0..200").split_once("..").unwrap();
    let mut situations = Vec::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        situations.extend(run(seed).await);
    }
    let missing: Vec<_> = SITUATIONS.split(',').filter(|situation| !situations.contains(situation)).collect();
    assert!(missing.is_empty(), "these never came about: {missing:?}");
}
