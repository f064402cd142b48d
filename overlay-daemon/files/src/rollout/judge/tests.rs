use overlay_client::ObjectName;

use super::super::facts::{PodReport, Policy, Request, Step};
use super::*;
use crate::target::FollowerId;

const OLD: ObjectName = ObjectName([1; 32]);
const NEW: ObjectName = ObjectName([2; 32]);

fn pod(workload: &str, number: usize) -> Pod {
    let name = format!("{workload}-{number}");
    Pod {
        uid: format!("{name:>36}"),
        follower: FollowerId::of("app", &name),
        name,
        workload: workload.to_owned(),
        template: Template::new("ReplicaSet", workload, "one"),
        mounts_latest: true,
        age: Duration::ZERO,
        downtime: Duration::ZERO,
        was_ready: true,
        is_hanging: false,
        applied: Some(OLD),
        pinned: None,
        is_being_replaced: false,
        phase: Phase::Running,
        ready_since: Some(1_700_000_000),
        restarts: 0,
        probe_time: Duration::ZERO,
        report: PodReport::Pending(None),
    }
}

/// Pods that take what the target gives them, while the ConfigMap has a new content.
struct Scene {
    policy: Policy,
    request: Request,
    pods: Vec<Pod>,
    doubt: Option<&'static str>,
    now: Duration,
    judge: Judge,
    state: State,
    saves: usize,
}

impl Scene {
    fn new(pods: usize) -> Self {
        let request = Request { content: NEW, skip: None, retry: None };
        Self {
            policy: Policy::default(),
            state: State::new(OLD, &request),
            request,
            pods: (0..pods).map(|number| pod("web", number)).collect(),
            doubt: None,
            now: Duration::ZERO,
            judge: Judge::default(),
            saves: 0,
        }
    }

    fn tick(&mut self) -> Outcome {
        self.now += Duration::from_secs(1);
        let pods = Some(&self.pods[..]);
        let facts = Facts { policy: &self.policy, request: &self.request, pods, doubt: self.doubt, now: self.now };
        let decision = self.judge.decide(&self.state, &facts, &[]);
        self.saves += usize::from(decision.state != self.state);
        self.state = decision.state;
        let target = self.state.target("copy");
        for pod in self.pods.iter_mut().filter(|pod| pod.report.obeys_targets()) {
            pod.applied = target.new_version_for(pod.follower).or(pod.pinned).or(Some(OLD));
            pod.report = if pod.applied == Some(NEW) { PodReport::Applied } else { PodReport::Pending(None) };
        }
        decision.outcome
    }

    fn run(&mut self, seconds: usize) -> Outcome {
        for _ in 1..seconds {
            self.tick();
        }
        self.tick()
    }

    fn exposed(&self) -> usize {
        self.pods.iter().filter(|pod| pod.report == PodReport::Applied).count()
    }

    fn canary(&mut self) -> &mut Pod {
        self.pods.iter_mut().find(|pod| pod.report == PodReport::Applied).unwrap()
    }

    /// How many pods have had the new version in each step.
    fn steps(&mut self) -> Vec<usize> {
        let mut sizes = Vec::new();
        while self.tick() != Outcome::Stable {
            assert!(self.now.as_secs() < 1_000, "{:?}", self.tick());
            sizes.push(self.exposed());
        }
        sizes.dedup();
        sizes
    }
}

#[track_caller]
fn assert_rolled_back(outcome: Outcome, reason: &str) {
    assert!(matches!(&outcome, Outcome::RolledBack(said) if said.contains(reason)), "{outcome:?}");
}

#[test]
fn steps_count_for_each_workload_and_one_that_adds_no_pod_is_skipped() {
    assert_eq!(Scene::new(12).steps(), [1, 3]);

    let mut few = Scene::new(4);
    assert_eq!((few.steps(), few.now.as_secs()), (vec![1], 32));

    let mut two = Scene::new(12);
    two.pods.push(Pod { probe_time: Duration::from_secs(100), ..pod("worker", 0) });
    assert_eq!((two.steps(), two.now.as_secs()), (vec![2, 4], 263));
}

#[test]
fn a_ready_pod_fails_by_any_harm_even_if_no_operator_has_seen_it_happen() {
    type Harm = fn(&mut Pod);
    let harms: [(Harm, &str); 6] = [
        (|pod| pod.is_hanging = true, "failed its liveness probe"),
        (|pod| pod.report = PodReport::Refused("no".to_owned()), "refused it: no"),
        (|pod| pod.ready_since = None, "turned unready"),
        (|pod| pod.ready_since = Some(i64::MAX), "turned unready"),
        (|pod| pod.restarts = 1, "crashed"),
        (|pod| pod.phase = Phase::Failed, "failed"),
    ];
    for (harm, reason) in harms {
        let mut scene = Scene::new(4);
        scene.run(10);
        harm(scene.canary());
        scene.judge = Judge::default();
        assert_rolled_back(scene.tick(), reason);
        assert_eq!(scene.exposed(), 0);
        scene.pods.clear();
        assert_rolled_back(scene.run(100), reason);
    }
}

#[test]
fn nothing_passes_without_evidence() {
    let obstacles: [fn(&mut Scene); 5] = [
        |scene| scene.pods.clear(),
        |scene| scene.doubt = Some("the mesh is away"),
        |scene| scene.pods[0].report = PodReport::Missing,
        |scene| scene.pods.push(Pod { report: PodReport::Incapable, ..pod("old", 0) }),
        |scene| scene.pods.push(Pod { phase: Phase::Pending, ready_since: None, ..pod("new", 0) }),
    ];
    for obstacle in obstacles {
        let mut scene = Scene::new(1);
        scene.run(10);
        obstacle(&mut scene);
        assert!(matches!(scene.run(1_000), Outcome::Waiting(_)));
    }
}

#[test]
fn all_pods_are_chosen_if_they_are_down_but_not_if_they_start() {
    for (phase, expected) in [(Phase::Running, 8), (Phase::Starting, 1)] {
        let mut scene = Scene::new(8);
        for pod in &mut scene.pods {
            pod.phase = phase;
            pod.ready_since = None;
        }
        scene.run(350);
        assert_eq!(scene.exposed(), expected);
        assert_rolled_back(scene.run(20), "is not ready after six minutes");
    }
}

#[test]
fn lost_pods_are_replaced_a_few_times() {
    let mut scene = Scene::new(8);
    scene.policy.observe = Some(Duration::from_secs(100));
    scene.tick();
    scene.canary().report = PodReport::Missing;
    scene.run(370);
    for _ in 0..3 {
        assert_eq!(scene.exposed(), 1);
        let successor = scene.canary();
        successor.uid.push('2');
        successor.phase = Phase::Pending;
        scene.tick();
    }
    assert_rolled_back(scene.tick(), "4 times");
}

#[test]
fn standby_pods_and_a_lost_node_fail_no_version() {
    let mut scene = Scene::new(12);
    for standby in &mut scene.pods[2..] {
        standby.ready_since = None;
    }
    scene.run(5);
    let lost = scene.canary();
    lost.phase = Phase::Lost;
    lost.ready_since = None;
    assert_eq!(scene.steps(), [1]);
}

#[test]
fn a_workload_keeps_its_say_while_its_only_pod_is_replaced() {
    let mut scene = Scene::new(2);
    let unready = Pod { ready_since: None, ..pod("single", 0) };
    scene.pods.push(Pod { phase: Phase::Lost, age: DEADLINE, ..unready.clone() });
    assert!(matches!(scene.run(100), Outcome::Waiting(_)));
    scene.pods.pop();
    assert_ne!(scene.run(20), Outcome::Stable);
    scene.pods.push(Pod { phase: Phase::Pending, ..unready });
    assert!(matches!(scene.run(100), Outcome::Waiting(_)));
}

#[test]
fn workloads_of_one_name_are_told_apart_by_their_kind() {
    let mut scene = Scene::new(4);
    scene.pods.push(Pod { template: Template::new("", "web", ""), ..pod("web", 4) });
    assert_eq!(scene.steps(), [2]);
}

/// A pod of the template that replaces that of the scene's first pods.
fn released_pod(number: usize) -> Pod {
    let template = Template::new("ReplicaSet", "web", "two");
    Pod { template, applied: Some(NEW), pinned: Some(NEW), ..pod("web", number) }
}

#[test]
fn a_failure_is_not_the_last_word_while_its_template_is_being_replaced() {
    let mut scene = Scene::new(1);
    scene.policy.starts_with_latest = true;
    scene.tick();
    scene.canary().report = PodReport::Refused("too new".to_owned());
    assert!(matches!(scene.run(3), Outcome::Waiting(_)));
    assert_eq!(scene.exposed(), 0);
    scene.pods.clear();
    assert!(matches!(scene.run(60), Outcome::Waiting(_)));
    scene.pods.push(Pod { ready_since: None, was_ready: false, ..released_pod(1) });
    assert!(matches!(scene.run(300), Outcome::Waiting(_)));
    assert_rolled_back(scene.run(100), "web-1 is not ready after six minutes");
    scene.pods[0] = released_pod(1);
    assert_eq!(scene.run(40), Outcome::Stable);
}

#[test]
fn a_state_without_a_list_lists_every_template_but_those_of_releases() {
    let old = pod("web", 0);
    let starting =
        Pod { ready_since: None, was_ready: false, applied: None, report: PodReport::Missing, ..old.clone() };
    let released = released_pod(1).template;
    let cases = [
        ("a canary", vec![Pod { applied: Some(NEW), ..old.clone() }], true),
        ("a harmed pod from before Latest", vec![Pod { ready_since: None, mounts_latest: false, ..old.clone() }], true),
        ("the successor of an evicted pod", vec![starting.clone()], true),
        ("a pod from before Latest that can't start", vec![Pod { mounts_latest: false, ..starting.clone() }], false),
        ("a release with a pinned pod", vec![Pod { template: released, ..starting.clone() }, released_pod(1)], false),
        (
            "a release without a report",
            vec![Pod { template: released, ..starting }, Pod { is_being_replaced: true, ..pod("web", 1) }],
            false,
        ),
    ];
    for (case, pods, is_listed) in cases {
        for content in [OLD, NEW] {
            let mut scene = Scene::new(0);
            scene.policy.starts_with_latest = true;
            scene.request.content = content;
            scene.pods.clone_from(&pods);
            scene.tick();
            assert_eq!(scene.state.listed.unwrap().contains(&pods[0].template), is_listed, "{case}");
        }
    }
}

#[test]
fn with_stable_a_release_gets_a_status_that_names_the_field() {
    let mut scene = Scene::new(1);
    scene.tick();
    scene.canary().report = PodReport::Refused("too new".to_owned());
    assert_eq!(scene.tick(), Outcome::RolledBack("web-0 refused it: too new".to_owned()));
    scene.pods[0] = Pod { pinned: None, ..released_pod(1) };
    assert_rolled_back(scene.tick(), "set rollout.newTemplates to Latest");
}

#[test]
fn each_value_of_an_annotation_counts_once() {
    let mut scene = Scene::new(4);
    for _ in 0..2 {
        scene.tick();
        scene.canary().restarts += 1;
        assert_rolled_back(scene.run(5), "crashed");
        scene.request.retry = Some(OLD);
    }
    scene.doubt = Some("the mesh is away");
    scene.request.skip = Some(OLD);
    assert_eq!((scene.tick(), scene.state.stable), (Outcome::Stable, NEW));

    scene.request.skip = Some(NEW);
    scene.tick();
    scene.request.content = OLD;
    for skip in [Some(NEW), None, Some(OLD)] {
        scene.request.skip = skip;
        assert_ne!(scene.tick(), Outcome::Stable);
    }
}

#[test]
fn five_thousand_pods_pass_with_few_writes_although_some_restart_or_go() {
    let mut scene = Scene::new(5_000);
    scene.policy.steps = vec![Step::Percent(2), Step::Percent(50)];
    let mut canary_restarts = 0;
    while scene.tick() != Outcome::Stable {
        assert!(scene.now.as_secs() < 100, "{:?}", scene.tick());
        let second = scene.now.as_secs() as usize;
        scene.pods[second].restarts += 1;
        canary_restarts += usize::from(scene.pods[second].report == PodReport::Applied);
        scene.pods[1_000 + second] = pod("web", 5_000 + second);
        // These are the limits of annotations, and of a value that is no object.
        assert!(serde_json::to_vec(&scene.state).unwrap().len() < 256 << 10);
        assert!(serde_json::to_vec(&scene.state.target("copy")).unwrap().len() < 64 << 10);
    }
    assert!(canary_restarts > 0);
    assert_eq!(scene.saves, 3);
}

#[test]
fn a_later_format_is_refused_and_damage_is_not() {
    assert!(State::decode(r#"{"format": 2}"#).unwrap_err().to_string().contains("later operator"));
    assert_eq!(State::decode("{"), Ok(None));
}
