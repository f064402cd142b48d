//! A mesh under load, with a subscriber and a watcher of values at each daemon.
//!
//! A test adds publishers, lets the queues fill, calls [`Scene::measure`], and ends with [`Scene::judge`].

use std::collections::BTreeSet;

use overlay_protocol::client::values::Mode;
use overlay_protocol::config::{Gossip, Overlay, Profile};
use overlay_protocol::values::{Entry, Kind};

use crate::simulator::checker::Checker;
use crate::simulator::clients::ApplicationId;
use crate::simulator::directed::{FANOUT, SEED, started};
use crate::simulator::ground_truth::Gaps;
use crate::simulator::load::{Caller, Load};
use crate::simulator::network::Host;
use crate::simulator::random::Random;
use crate::simulator::value_client::ValueClient;
use crate::simulator::value_client::job::Job;
use crate::simulator::wire::Wire;
use crate::simulator::world::{At, World};

pub(super) const MIB: usize = 1 << 20;
/// One Mbit/s, in bytes per millisecond.
pub(super) const MBIT: u64 = 125;
pub(super) const FAST_LINK: u64 = 1_000 * MBIT;
pub(super) const TOPICS: &[&str] = &["bulk", "steady", "large"];
pub(super) const ZONES: usize = 3;
const SAMPLE_MS: u64 = 500;
const VALUE_EVERY_MS: u64 = 5_000;

/// The settings of a mesh. None stands for the default of the profile.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mesh {
    pub(super) daemons: usize,
    pub(super) fanout: u32,
    pub(super) profile: Profile,
    pub(super) cap: Option<u32>,
    pub(super) log_bytes: Option<u64>,
    /// The bytes per millisecond that each daemon can send to all its peers together, if that is limited.
    pub(super) link: Option<u64>,
    pub(super) max_latency_ms: u64,
    /// Whether the daemons are dealt out to [`ZONES`] zones, and have the rule for zones.
    pub(super) has_zones: bool,
}

impl Mesh {
    pub(super) fn of(daemons: usize) -> Self {
        Self {
            daemons,
            fanout: FANOUT,
            profile: Profile::Micronode,
            cap: None,
            log_bytes: None,
            link: None,
            max_latency_ms: 2,
            has_zones: false,
        }
    }

    pub(super) fn with_cap(self, cap: u32) -> Self {
        Self { cap: Some(cap), ..self }
    }

    /// How many peers each daemon has.
    pub(super) fn peers(self) -> u64 {
        u64::from(self.fanout).min(self.daemons as u64 - 1)
    }
}

/// What a publisher may expect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It offers too much, and must only get its turn.
    Bulk,
    /// It offers what the mesh can carry, so each of its calls must be quick.
    Steady,
    /// It sends a large message now and then.
    Large,
}

/// The start or the end of the measurement.
pub(super) struct Mark {
    pub(super) at: u64,
    pub(super) wire: Wire,
}

/// How often subscribers and daemons were unwell.
#[derive(Default)]
pub(super) struct Samples {
    pub(super) total: usize,
    pub(super) not_current: usize,
    pub(super) most_unready: usize,
}

pub(super) struct Scene {
    pub(super) world: World,
    pub(super) mesh: Mesh,
    pub(super) name: String,
    pub(super) publishers: Vec<(Role, Host)>,
    /// The subscriber at each daemon.
    subscribers: Vec<ApplicationId>,
    /// The watcher at each daemon, once values are written.
    pub(super) watchers: Vec<Host>,
    pub(super) value_writer: Option<Host>,
    /// The key of each value, and when its write was called.
    pub(super) values: Vec<(String, u64)>,
    /// The daemons that may fall behind.
    impaired: BTreeSet<Host>,
    /// The bytes per millisecond of the slow links for which the mesh must wait, if it has any.
    pub(super) slow_link: Option<u64>,
    pub(super) marks: Vec<Mark>,
    pub(super) samples: Samples,
}

impl Scene {
    pub(super) fn new(name: String, random: Random, mesh: Mesh) -> Self {
        // The judge decides at the end who may have had a gap, so that a run that fails still has its figures.
        let mut world = World::new(random, mesh.daemons, mesh.fanout, Gaps::Allowed);
        world.network.bytes_per_ms = FAST_LINK;
        world.network.max_latency_ms = mesh.max_latency_ms;
        world.truth.wire = Some(Wire::new(mesh.daemons));
        world.clock_errors = vec![0; mesh.daemons];
        if mesh.has_zones {
            world.nodes = world.members();
            world.zones = (0..mesh.daemons).map(|daemon| daemon % ZONES).collect();
            world.excludes_own_zone = true;
        }
        for daemon in world.members() {
            let config = &mut world.configs[daemon];
            config.overlay = Overlay::defaults(mesh.profile, config.overlay.listen);
            config.gossip = Gossip { fanout: mesh.fanout, ..Gossip::defaults(mesh.profile) };
            config.gossip.burst_frames = mesh.cap.unwrap_or(config.gossip.burst_frames);
            config.gossip.store_bytes = mesh.log_bytes.unwrap_or(config.gossip.store_bytes);
            if let Some(link) = mesh.link {
                world.network.shape(daemon, link);
            }
        }
        let mut world = started(world);
        let mut subscribers = Vec::new();
        for daemon in world.members() {
            track_readiness(&mut world, daemon);
            subscribers.push(world.add_library_application(TOPICS, At::Only(daemon)));
        }
        world.run(6_000);
        world.is_overloaded = true;
        if mesh.link.is_some() {
            world.truth.congested_hops = (mesh.daemons as u64 - 1).div_ceil(mesh.peers());
        }
        world.update_connectivity();
        Self {
            world,
            mesh,
            name,
            publishers: Vec::new(),
            subscribers,
            watchers: Vec::new(),
            value_writer: None,
            values: Vec::new(),
            impaired: BTreeSet::new(),
            slow_link: None,
            marks: Vec::new(),
            samples: Samples::default(),
        }
    }

    pub(super) fn add(&mut self, role: Role, at: At, load: Load) {
        let host = self.world.add_publisher(TOPICS[role as usize], at, None);
        self.world.publishers.get_mut(&host).unwrap().caller = Some(Caller::new(load));
        self.world.wake(host);
        self.publishers.push((role, host));
    }

    pub(super) fn add_greedy(&mut self, daemons: impl IntoIterator<Item = Host>, sizes: &'static [usize]) {
        for daemon in daemons {
            self.add(Role::Bulk, At::Only(daemon), Load::greedy(sizes));
        }
    }

    pub(super) fn add_quiet(&mut self, daemon: Host) {
        self.add(Role::Steady, At::Only(daemon), Load::paced(&[20], 1_000));
    }

    pub(super) fn add_large(&mut self, daemon: Host) {
        self.add(Role::Large, At::Only(daemon), Load::paced(&[200_000], 15_000));
    }

    /// From now on, a client of this daemon writes a new key every few seconds.
    pub(super) fn add_values(&mut self, writing_daemon: Host) {
        for daemon in self.world.members() {
            let settings = self.world.settings(At::Only(daemon));
            let host = settings.host;
            let client = ValueClient::new(settings, "*", Mode::Fixed, &mut self.world.network);
            self.world.value_clients.insert(host, client);
            self.world.wake(host);
            self.watchers.push(host);
        }
        self.value_writer = Some(self.watchers[writing_daemon]);
    }

    /// Daemons from the first one on, each a peer of the one before.
    pub(super) fn chain(&self, length: usize) -> Vec<Host> {
        let mut chain = vec![0];
        for last in 0..length - 1 {
            let next = self.world.plan[chain[last]].iter().find(|peer| !chain.contains(peer));
            chain.push(*next.unwrap());
        }
        chain
    }

    /// Cuts some daemons off from the others. That alone excuses no gap.
    pub(super) fn separate(&mut self, side: &[Host]) {
        let mut others = self.world.members();
        others.retain(|daemon| !side.contains(daemon));
        self.world.cut(side, &others);
    }

    pub(super) fn start(&mut self, daemon: Host) {
        self.world.start(daemon);
        track_readiness(&mut self.world, daemon);
    }

    /// Makes a daemon unable to keep up. Only the subscribers of such daemons may get gaps.
    pub(super) fn impair(&mut self, daemon: Host, impairment: Impairment) {
        self.impaired.insert(daemon);
        assert!(3 * self.impaired.len() <= self.mesh.daemons, "at most a third of the daemons may fall behind");
        match impairment {
            Impairment::Frozen => self.world.pause(daemon),
            Impairment::CutOff => self.separate(&[daemon]),
            Impairment::Thin { bytes_per_ms } => self.world.network.shape(daemon, bytes_per_ms),
        }
    }

    /// Puts so many daemons behind slow links that the mesh must wait for them.
    pub(super) fn slow_down(&mut self, daemons: &[Host], bytes_per_ms: u64) {
        assert!(daemons.len() >= 2 && 3 * daemons.len() > self.mesh.daemons);
        for &daemon in daemons {
            self.world.network.shape(daemon, bytes_per_ms);
        }
        self.slow_link = Some(bytes_per_ms);
        self.world.truth.congested_hops = (self.mesh.daemons as u64 - 1).div_ceil(self.mesh.peers());
    }

    /// Cuts the daemons of a zone off. Their subscribers may get gaps.
    pub(super) fn lose(&mut self, zone: &[Host]) {
        self.impaired.extend(zone);
        self.separate(zone);
    }

    pub(super) fn healthy(&self) -> Vec<Host> {
        (0..self.mesh.daemons).filter(|daemon| !self.impaired.contains(daemon)).collect()
    }

    /// What the subscriber at a daemon was told.
    pub(super) fn checker(&self, daemon: Host) -> &Checker {
        &self.world.application_ref(self.subscribers[daemon]).checker
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(SAMPLE_MS) {
            self.write_value_if_due();
            self.world.run(SAMPLE_MS);
            for daemon in self.healthy() {
                self.samples.total += 1;
                self.samples.not_current += usize::from(!self.checker(daemon).is_current);
            }
            let unready = self.world.daemons.values().filter(|daemon| !daemon.is_ready).count();
            self.samples.most_unready = self.samples.most_unready.max(unready);
        }
    }

    /// Runs, and measures throughput and copies. Further calls extend the measurement.
    pub(super) fn measure(&mut self, ms: u64) {
        self.mark();
        self.run(ms);
        self.mark();
    }

    fn mark(&mut self) {
        self.marks.push(Mark { at: self.world.now(), wire: self.world.truth.wire.clone().unwrap() });
    }

    fn write_value_if_due(&mut self) {
        let Some(writer) = self.value_writer else { return };
        let now = self.world.now();
        if self.values.last().is_some_and(|(_, at)| now < at + VALUE_EVERY_MS) {
            return;
        }
        let key = format!("key/{now}");
        let draft = Entry::new(Kind::Bytes, &key, "", &[b'v'; 100], None).unwrap();
        let client = self.world.value_clients.get_mut(&writer).unwrap();
        client.jobs.queue.push_back(Job::write(vec![draft]).until_accepted());
        self.world.wake(writer);
        self.values.push((key, now));
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Impairment {
    Frozen,
    CutOff,
    Thin { bytes_per_ms: u64 },
}

/// The scene of a directed case, which is named after its test.
pub(super) fn directed(mesh: Mesh) -> Scene {
    let thread = std::thread::current();
    let name = thread.name().unwrap().rsplit("::").next().unwrap();
    Scene::new(name.to_owned(), Random::new(SEED), mesh)
}

fn track_readiness(world: &mut World, daemon: Host) {
    let thresholds = world.configs[daemon].readiness.clone();
    world.daemons.get_mut(&daemon).unwrap().track_readiness(thresholds);
}
