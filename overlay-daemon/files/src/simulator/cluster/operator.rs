//! One leader. For each ConfigMap, it saves a decision, and then writes the key, the new version and the target, at most one
//! in each tick.

use std::collections::BTreeSet;
use std::time::Duration;

use super::platform::{CONFIG_MAP, KEYS, NEW_VERSION_KEYS, STABLE_COPY};
use super::pod::{Kind, Node, Pod};
use super::program::Context;
use crate::rollout::{self, Facts, Judge, OtherRollout, Phase, PodReport, Policy, Request, State};
use crate::status::{FollowerStatus, Targets};
use crate::target::{RENEWAL_INTERVAL, Target};

pub(super) struct Operator {
    pub(super) starts_at: u64,
    directors: [Director; 2],
}

impl Operator {
    pub(super) fn starting_at(starts_at: u64) -> Self {
        Self { starts_at, directors: [0, 1].map(|index| Director { index, ..Director::default() }) }
    }

    /// Returns whether it has written something that another write must follow.
    pub(super) fn tick(&mut self, policy: &Policy, pods: &[Pod], cx: &mut Context) -> bool {
        let mut has_written = false;
        if cx.now >= self.starts_at {
            for director in &mut self.directors[..cx.api.config_maps.len()] {
                has_written |= director.tick(policy, pods, cx);
            }
        }
        has_written
    }
}

#[derive(Default)]
struct Director {
    /// That of its ConfigMap.
    index: usize,
    judge: Judge,
    /// What the key and the key of the new version were last written from.
    key_stamp: String,
    new_version_request: Option<Request>,
    renews_at: u64,
    greeted: BTreeSet<String>,
}

impl Director {
    fn tick(&mut self, policy: &Policy, pods: &[Pod], cx: &mut Context) -> bool {
        let index = self.index;
        let config_map = &mut cx.api.config_maps[index];
        config_map.list = config_map.copy.as_ref().and_then(State::template_list);
        let reports = cx.mesh.survey.status_against(KEYS[index], NEW_VERSION_KEYS[index]).followers;
        if let Some(state) = self.decide(policy, pods, &reports, cx) {
            cx.api.config_maps[index].copy = State::decode(&serde_json::to_string(&state).unwrap()).unwrap();
            return true;
        }
        if cx.now < cx.mesh.away_until {
            return false;
        }
        let config_map = &cx.api.config_maps[index];
        let stamp = config_map.copy.as_ref().map_or_else(|| config_map.request.content.to_string(), State::stamp);
        if cx.mesh.values[index].key.is_none() || self.key_stamp != stamp {
            cx.mesh.values[index].key = Some(cx.mesh.write(KEYS[index], config_map.read(config_map.mounted_name())));
            self.key_stamp = stamp;
            return true;
        }
        if config_map.copy.is_some() && !self.has_written_new_version(cx) {
            let written = cx.mesh.write(NEW_VERSION_KEYS[index], config_map.request.content);
            cx.mesh.values[index].new_version = Some(written.on_trial());
            self.new_version_request = Some(config_map.request.clone());
            return true;
        }
        self.write_target(reports, cx);
        false
    }

    fn has_written_new_version(&self, cx: &Context) -> bool {
        let request = &cx.api.config_maps[self.index].request;
        cx.mesh.values[self.index].new_version.is_some() && self.new_version_request.as_ref() == Some(request)
    }

    /// Returns the state if it is another.
    fn decide(&mut self, policy: &Policy, pods: &[Pod], reports: &[FollowerStatus], cx: &mut Context) -> Option<State> {
        let config_map = &cx.api.config_maps[self.index];
        let saved = config_map.copy.as_ref()?;
        let doubt = (cx.now < cx.mesh.away_until || !self.has_written_new_version(cx)).then_some("no reports");
        let own = pods.iter().filter(|pod| pod.spec.kind != Kind::Job && pod.spec.config_maps.contains(&self.index));
        let own: Vec<_> = own.map(|pod| facts(pod, pods, reports, cx)).collect();
        let shares_pods = pods.iter().any(|pod| pod.spec.config_maps.len() > 1);
        let other = cx.api.config_maps.get(1 - self.index).and_then(|other| other.copy.as_ref());
        let other_key = KEYS[1 - self.index];
        let reports = &cx.mesh.survey.status_against(other_key, other_key).followers;
        let other = other.map(|state| OtherRollout { policy: policy.clone(), state, reports, shares_pods });

        let facts =
            Facts { policy, request: &config_map.request, pods: Some(&own), doubt, now: Duration::from_secs(cx.now) };
        let decision = self.judge.decide(saved, &facts, other.as_slice());
        if decision.state == *saved {
            return None;
        }
        cx.checker.trace(format!(
            "{} is saved in step {:?}: {:?}",
            KEYS[self.index],
            decision.state.step(),
            decision.outcome
        ));
        Some(decision.state)
    }

    fn write_target(&mut self, reports: Vec<FollowerStatus>, cx: &mut Context) {
        let config_map = &cx.api.config_maps[self.index];
        let target = match &config_map.copy {
            Some(state) => state.target(STABLE_COPY),
            None => Target::new(config_map.request.content, CONFIG_MAP),
        };
        let awaiting = reports.into_iter().filter(|report| report.selection.targets == Some(Targets::Awaited));
        let awaiting: BTreeSet<_> = awaiting.map(|report| report.name).collect();
        let is_known = cx.mesh.values[self.index].target.as_ref().is_some_and(|(_, written)| *written == target);
        if !is_known || cx.now >= self.renews_at || !awaiting.is_subset(&self.greeted) {
            let target = Target::decode(&serde_json::to_vec(&target).unwrap()).unwrap();
            cx.mesh.values[self.index].target = Some((cx.mesh.take_version(), target));
            self.renews_at = cx.now + RENEWAL_INTERVAL.as_secs();
        }
        self.greeted = awaiting;
    }
}

/// `all` are in the order of their creation.
fn facts(pod: &Pod, all: &[Pod], reports: &[FollowerStatus], cx: &Context) -> rollout::Pod {
    let status = &pod.program.status;
    let report = reports.iter().find(|report| report.name == pod.name);
    // As in the operator, a template is as old as its oldest pod.
    let began = |pod: &Pod| all.iter().position(|other| other.template == pod.template);
    let mut siblings = all.iter().filter(|other| {
        other.spec.workload == pod.spec.workload && other.template != pod.template && other.spec.kind != Kind::Job
    });
    let stable = cx.api.content(cx.api.config_maps[0].read(STABLE_COPY));
    let phase = match (pod.node, status.phase) {
        (Node::LostAt(_), _) => Phase::Lost,
        (_, Phase::Pending) if report.is_some() && pod.program.lacks_item_in(stable) => Phase::Blocked,
        (_, phase) => phase,
    };
    rollout::Pod {
        name: pod.name.clone(),
        uid: pod.program.reader.uid.to_string(),
        follower: pod.id,
        workload: pod.spec.workload.to_string(),
        template: pod.template,
        mounts_latest: pod.mounts_latest(cx),
        age: Duration::from_secs(cx.now - pod.created),
        is_being_replaced: siblings.any(|other| began(other) > began(pod)),
        phase,
        ready_since: status.ready_since,
        downtime: Duration::from_secs(cx.now - status.last_ready.unwrap_or(pod.created)),
        was_ready: status.last_ready.is_some(),
        is_hanging: false,
        restarts: status.restarts,
        probe_time: Duration::from_secs(pod.spec.behaviour.probe),
        report: PodReport::of(report),
        applied: report.and_then(|report| report.content),
        pinned: report.and_then(|report| report.selection.pinned),
    }
}
