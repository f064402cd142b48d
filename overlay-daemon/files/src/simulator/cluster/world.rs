//! The parts of one run, and the passing of time.

use fastrand::Rng;
use overlay_client::ObjectName;
use tempfile::TempDir;

use super::checker::{Checker, Limit, Reader};
use super::operator::Operator;
use super::platform::{ApiServer, ConfigMap, Content, Mesh, Mode};
use super::pod::{Kind, Pod, Spec};
use super::program::Context;
use crate::rollout::{Policy, Request, State};

/// The manual says that a workload is ignored once it has been down for this long.
const ABSENT_SECONDS: u64 = 360;

pub(super) struct World {
    pub(super) cx: Context,
    pub(super) policy: Policy,
    pub(super) operator: Operator,
    /// In the order of their creation.
    pub(super) pods: Vec<Pod>,
    /// When each workload last had a ready pod.
    last_ready: Vec<u64>,
    created_pods: u64,
    root: TempDir,
}

impl World {
    /// `first` has the content of each ConfigMap.
    pub(super) fn new(random: Rng, mode: Mode, first: &[Content], workloads: usize) -> Self {
        let mut api = ApiServer::default();
        let mut checker = Checker::default();
        checker.has_rollout = mode.has_rollout();
        for &content in first {
            let request = Request { content: content.name(), skip: None, retry: None };
            let copy = mode.has_rollout().then(|| State::new(request.content, &request));
            api.config_maps.push(ConfigMap { request, copy, list: None });
            api.contents.insert(content.number, content);
            checker.handle_edit(content);
        }
        Self {
            cx: Context { mode, now: 0, random, api, mesh: Mesh::default(), checker },
            policy: Policy { starts_with_latest: mode == Mode::Latest, ..Policy::default() },
            operator: Operator::starting_at(0),
            pods: Vec::new(),
            last_ready: vec![0; workloads],
            created_pods: 0,
            root: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
        }
    }

    pub(super) fn create_pod(&mut self, name: Option<String>, spec: Spec, is_protected: bool) -> &mut Pod {
        self.created_pods += 1;
        let reader = Reader { uid: self.created_pods, workload: spec.workload, is_protected };
        let name = name.unwrap_or_else(|| format!("pod-{}", reader.uid));
        self.pods.push(Pod::new(name, spec, reader, self.root.path(), &mut self.cx));
        self.pods.last_mut().unwrap()
    }

    pub(super) fn delete_pod(&mut self, index: usize) -> Pod {
        let pod = self.pods.remove(index);
        self.cx.checker.trace(format!("{} is deleted", pod.name));
        self.cx.checker.handle_loss(pod.program.reader);
        pod
    }

    pub(super) fn edit(&mut self, config_map: usize, content: Content) {
        self.cx.api.contents.insert(content.number, content);
        self.cx.api.config_maps[config_map].request.content = content.name();
        self.cx.api.has_new_secret |= content.needs_secret;
        self.cx.checker.handle_edit(content);
        self.count_attempt();
        // A change that fails beside the other ConfigMap is tried once more alone.
        if config_map == 1 && self.cx.mode == Mode::Latest {
            self.cx.checker.handle_attempt(content);
        }
    }

    /// Notes that the latest versions may get new canaries. With `Latest`, a change of one ConfigMap retries the other.
    pub(super) fn count_attempt(&mut self) {
        for config_map in 0..self.cx.api.config_maps.len() {
            self.cx.checker.handle_attempt(self.cx.api.latest(config_map));
        }
    }

    pub(super) fn skip(&mut self) {
        self.cx.api.config_maps[0].request.skip = Some(ObjectName::of(&self.cx.now.to_be_bytes()));
        self.cx.checker.handle_skip();
    }

    pub(super) fn retry(&mut self) {
        for config_map in &mut self.cx.api.config_maps {
            config_map.request.retry = Some(ObjectName::of(&self.cx.now.to_be_bytes()));
        }
        self.count_attempt();
    }

    /// An outage of the API server does the same to the operator.
    pub(super) fn stop_operator(&mut self, until: u64) {
        self.operator = Operator::starting_at(until);
        self.cx.checker.trace(format!("no operator runs until {until}"));
    }

    /// Returns whether the operator is between two writes.
    pub(super) fn tick(&mut self) -> bool {
        let cx = &mut self.cx;
        cx.now += 1;
        cx.checker.now = cx.now;
        cx.checker.is_outage = cx.now < cx.mesh.away_until.max(self.operator.starts_at);
        cx.mesh.expire_reports(cx.now);
        for pod in &mut self.pods {
            pod.tick(cx);
            if pod.program.is_ready() && pod.spec.kind != Kind::Job {
                self.last_ready[pod.spec.workload] = cx.now;
            }
        }
        for (workload, &last_ready) in self.last_ready.iter().enumerate() {
            // Only `Stable` gives a change to all pods of a workload that is down.
            if last_ready < cx.now && cx.mode == Mode::Stable {
                cx.checker.handle_workload_down(workload);
            }
            // Downtime excuses nothing if the rollout itself may have caused it.
            let is_injected = |pod: &Pod| pod.spec.workload == workload && cx.now < pod.program.outage_until;
            let predates_edits = cx.checker.first_edit().is_some_and(|time| last_ready < time);
            if last_ready + ABSENT_SECONDS <= cx.now && (predates_edits || self.pods.iter().any(is_injected)) {
                cx.checker.limits.insert((Limit::AbsentWorkload, workload));
            }
        }
        cx.mode != Mode::Plain && self.operator.tick(&self.policy, &self.pods, cx)
    }
}
