//! A program, its follower, and the kubelet's volumes.

use std::path::Path;

use super::checker::Reader;
use super::follower::{Follower, Member};
use super::platform::{APPLICATION, Image, Mode, STABLE_COPY};
use super::program::{Behaviour, Context, Mount, Program, Reload};
use crate::follower::kubelet::{KubeletVolumes, Mounted};
use crate::follower::late_inputs::RetryPolicy;
use crate::follower::store::Listener;
use crate::rollout::{Phase, Template};
use crate::target::{FollowerId, TemplateHash};

/// A pod with its own volume has started after so many seconds.
const START_SECONDS: u64 = 20;
/// Without a rollout, it has a change after so many: two minutes, the kubelet's delay, and some ticks.
const CHANGE_SECONDS: u64 = 120 + 90 + 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    OwnVolume,
    /// It has its own volume too, and takes no part in rollouts.
    Job,
    MountPath,
    /// Its follower knows no targets, as when its token does not name them.
    Old,
}

/// A pod template.
#[derive(Clone, Debug)]
pub(super) struct Spec {
    pub(super) workload: usize,
    pub(super) kind: Kind,
    pub(super) behaviour: Behaviour,
    pub(super) config_maps: Vec<usize>,
    pub(super) mounts_secret: bool,
    pub(super) image: Image,
    /// The annotations with which a chart and `kubectl rollout restart` change the template.
    pub(super) checksum: usize,
    pub(super) restarted_at: u64,
}

impl Spec {
    pub(super) fn new(workload: usize, kind: Kind, behaviour: Behaviour) -> Self {
        Self {
            workload,
            kind,
            behaviour,
            config_maps: vec![0],
            mounts_secret: false,
            image: Image::Old,
            checksum: 0,
            restarted_at: 0,
        }
    }

    pub(super) fn is_same_template(&self, other: &Self) -> bool {
        (self.image, self.checksum, self.restarted_at) == (other.image, other.checksum, other.restarted_at)
    }

    fn hash(&self) -> String {
        match self.kind {
            Kind::Job => String::new(),
            _ => format!("{}-{:?}-{}-{}", self.workload, self.image, self.checksum, self.restarted_at),
        }
    }
}

/// Whether a kubelet runs a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Healthy,
    Unassigned,
    LostAt(u64),
}

pub(super) struct Pod {
    pub(super) name: String,
    pub(super) id: FollowerId,
    pub(super) spec: Spec,
    pub(super) template: Template,
    pub(super) created: u64,
    pub(super) node: Node,
    pub(super) program: Program,
    /// The next tick starts them if there are none.
    pub(super) followers: Vec<Follower>,
    pub(super) cut_until: u64,
    /// The ConfigMap that admission has given to the follower. None if the pod has no volume of its own.
    mounted_name: Option<&'static str>,
    volumes: Vec<KubeletVolumes>,
    syncs_at: u64,
}

impl Pod {
    pub(super) fn new(name: String, spec: Spec, reader: Reader, root: &Path, cx: &mut Context) -> Self {
        cx.checker.trace(format!("{name} is created as {reader:?}, {:?} of {}", spec.kind, spec.hash()));
        let mount = |config_map| match cx.mode {
            Mode::Plain => Mount::Kubelet(None),
            _ => Mount::Follower(root.join(format!("{}-{config_map}", reader.uid))),
        };
        let mounts = spec.config_maps.iter().map(mount).collect();
        let mut pod = Self {
            id: FollowerId::of(APPLICATION, &name),
            name,
            template: Template::new("ReplicaSet", &spec.workload.to_string(), &spec.hash()),
            created: cx.now,
            node: Node::Healthy,
            program: Program::new(reader, spec.image, spec.behaviour, mounts, cx.now + cx.random.u64(1..8)),
            followers: Vec::new(),
            cut_until: cx.now + cx.random.u64(..4),
            mounted_name: matches!(spec.kind, Kind::OwnVolume | Kind::Job)
                .then(|| cx.api.config_maps[0].mounted_name()),
            volumes: Vec::new(),
            syncs_at: cx.now + cx.random.u64(1..90),
            spec,
        };
        pod.sync_volumes(cx);
        pod
    }

    pub(super) fn mounts_latest(&self, cx: &Context) -> bool {
        cx.mode == Mode::Latest && self.mounted_name == Some(STABLE_COPY)
    }

    pub(super) fn tick(&mut self, cx: &mut Context) {
        if self.node != Node::Healthy {
            return;
        }
        if cx.now >= self.syncs_at {
            self.syncs_at = cx.now + cx.random.u64(60..=90);
            self.sync_volumes(cx);
        }
        if cx.mode != Mode::Plain {
            self.run_followers(cx);
        }
        self.program.tick(cx);
    }

    fn sync_volumes(&mut self, cx: &Context) {
        self.program.has_new_secret = cx.api.has_new_secret;
        let Some(mounted_name) = self.mounted_name else { return };
        self.volumes.clear();
        for (index, &number) in self.spec.config_maps.iter().enumerate() {
            let config_map = &cx.api.config_maps[number];
            let latest = cx.api.latest(number);
            let mounted = |content| Mounted { content, may_be_missing: false };
            if self.mounts_latest(cx) {
                let copy = mounted(config_map.read(mounted_name));
                self.volumes.push(KubeletVolumes::WithLatest {
                    copy,
                    latest: mounted(latest.name()),
                    list: config_map.list.clone(),
                });
            } else if cx.mode != Mode::Plain {
                self.volumes.push(KubeletVolumes::Single(config_map.read(mounted_name)));
            } else if !self.program.lacks_item_in(latest) {
                self.program.mounts[index] = Mount::Kubelet(Some(latest));
            }
        }
        self.show_volumes();
    }

    fn show_volumes(&mut self) {
        let members = self.followers.iter_mut().flat_map(|follower| &mut follower.members);
        for (member, volumes) in members.zip(&self.volumes) {
            member.selector.handle_volumes(volumes.clone());
        }
    }

    fn run_followers(&mut self, cx: &mut Context) {
        if self.followers.is_empty() {
            self.start_followers(cx);
            self.show_volumes();
        }
        let mut has_accepted = false;
        for follower in &mut self.followers {
            if cx.now < self.cut_until.max(cx.mesh.away_until) {
                follower.disconnect();
            } else {
                follower.watch(self.id, cx);
            }
            has_accepted |= follower.act(&mut self.program, cx);
            follower.report(&self.name, cx);
        }
        if has_accepted && self.followers.len() > 1 {
            for follower in &mut self.followers {
                follower.group.retry_refused();
            }
        }
    }

    fn start_followers(&mut self, cx: &mut Context) {
        let mounts_latest = self.mounts_latest(cx);
        let reload = self.spec.behaviour.reload;
        let listener = if reload == Reload::Never { Listener::Nobody } else { Listener::Endpoint };
        let template = if mounts_latest { TemplateHash::of(&self.spec.hash()) } else { None };
        let mut members = Vec::new();
        for (mount, &config_map) in self.program.mounts.iter().zip(&self.spec.config_maps) {
            let Mount::Follower(folder) = mount else { continue };
            let mut member = Member::open(config_map, folder, listener, self.mounted_name, template);
            if self.spec.kind != Kind::Old {
                member.selector.expect_targets();
            }
            members.push(member);
        }
        let policy = match reload {
            _ if !(mounts_latest && self.spec.mounts_secret) => RetryPolicy::Once,
            Reload::Silent => RetryPolicy::RepeatSignal,
            Reload::Answers | Reload::Never => RetryPolicy::Patient,
        };
        if mounts_latest {
            return self.followers.push(Follower::start(members, policy, cx));
        }
        for member in members {
            self.followers.push(Follower::start(vec![member], policy, cx));
        }
    }

    /// For a pod with its own volume, these hold whatever the mesh and the operator do.
    pub(super) fn check_independence(&self, cx: &mut Context) {
        let (Some(follower), Some(_)) = (self.followers.first(), self.mounted_name) else { return };
        if cx.now == self.created + START_SECONDS && self.program.status.phase == Phase::Pending {
            cx.checker.fail(format!("{} has not started", self.name));
        }
        let (edited, content) = cx.checker.last_edit();
        let is_due = cx.mode == Mode::AtOnce && cx.now >= edited.max(follower.began) + CHANGE_SECONDS;
        if is_due && self.program.loaded.iter().any(|loaded| *loaded != content) {
            cx.checker.fail(format!("{} still lacks {content:?}", self.name));
        }
    }
}
