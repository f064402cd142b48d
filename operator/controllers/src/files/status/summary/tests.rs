use kube::runtime::reflector::ObjectRef;
use overlay_api::resource::FileEntry;
use overlay_client::{ObjectName, TenantId, Version};
use overlay_files::status::{FollowerState, FollowerStatus, KeyStatus};

use super::*;
use crate::files::observed::revision::Revision;
use crate::files::observed::vitals::{Crash, Vitals};
use crate::files::observed::{ListedPod, SourceState, Written};
use crate::files::plan::PlannedApplication;

const NEW: ObjectName = ObjectName([2; 32]);
const OLD: ObjectName = ObjectName([1; 32]);

fn key() -> TopicFilter {
    "conf".parse().unwrap()
}

fn version(clock: u8) -> Version {
    format!("{clock:016x}{:016x}", 1).parse().unwrap()
}

fn plan() -> Plan {
    let application = PlannedApplication {
        name: "app".to_owned(),
        namespace: "shop".to_owned(),
        service_account: "app".to_owned(),
        entries: vec![FileEntry { key: key(), optional: false, notify: true, hash: "entry".to_owned() }],
        takeovers: Vec::new(),
    };
    Plan {
        node: ObjectRef::new("mesh").within("shop"),
        uid: String::new(),
        addresses: Vec::new(),
        tenant: TenantId(0),
        config_maps: vec![PlannedConfigMap { name: "settings".to_owned(), destination: key(), rollout: None }],
        applications: vec![application],
    }
}

fn report(name: &str, state: FollowerState) -> FollowerStatus {
    FollowerStatus {
        name: name.to_owned(),
        application: "app".to_owned(),
        state,
        content: Some(if state == FollowerState::Applied { NEW } else { OLD }),
        reason: (state == FollowerState::Refused).then(|| "/-/reload answered 500".to_owned()),
        answer: None,
        selection: Default::default(),
    }
}

/// The ConfigMap is written, the survey shows that write, the pods `a` and `b` run, and a third is starting.
fn observed(followers: Vec<FollowerStatus>) -> Observed {
    let written = Written {
        stamp: "7".to_owned(),
        is_immutable: false,
        contents: [("conf".to_owned(), NEW)].into(),
        replaced: [(key(), version(1))].into(),
        ..Written::default()
    };
    let surveyed =
        KeyStatus { key: "conf".to_owned(), content: Some(NEW), version: Some(version(2)), doubt: None, followers };
    let pod = |name: &str| ListedPod { is_running: name != "starting", ..healthy() };
    let pods = ["a", "b", "starting"].map(|name| (name.to_owned(), pod(name)));
    Observed {
        sources: [(key(), SourceState { written: Some(written), ..SourceState::default() })].into(),
        keys: [(key(), surveyed)].into(),
        pods: [("app".to_owned(), pods.into())].into(),
        ..Observed::default()
    }
}

/// So many seconds after the change.
fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap()
}

fn healthy() -> ListedPod {
    running(-99, None)
}

fn running(started: i64, unready_since: Option<i64>) -> ListedPod {
    ListedPod {
        annotation: "sidecar+entry".to_owned(),
        is_running: true,
        created: at(started),
        revision: Revision::default(),
        vitals: Vitals { started: Some(at(started)), unready_since: unready_since.map(at), ..Vitals::default() },
        ..ListedPod::default()
    }
}

fn crashing(unready_since: i64) -> ListedPod {
    let mut pod = running(-99, Some(unready_since));
    pod.vitals.last_crash = Some(Crash { container: "app".to_owned(), started: at(1), ended: at(3), restarted: None });
    pod
}

fn of_next_template(mut pod: ListedPod) -> ListedPod {
    pod.revision.template = "next".to_owned();
    pod.created = at(1);
    pod
}

fn of_job(pod: ListedPod) -> ListedPod {
    ListedPod { revision: Revision { kind: "Job".to_owned(), ..Revision::default() }, ..pod }
}

/// These pods exist, and have reported these states.
fn with_pods(pods: Vec<(ListedPod, FollowerState)>) -> Observed {
    let names = ["a", "b"].map(str::to_owned);
    let mut observed = observed(names.iter().zip(&pods).map(|(name, (_, state))| report(name, *state)).collect());
    observed.pods.insert("app".to_owned(), names.into_iter().zip(pods.into_iter().map(|(pod, _)| pod)).collect());
    observed
}

fn first_status(plan: &Plan, observed: &Observed) -> FilesStatus {
    FilesStatus::compute(plan, observed, &FilesStatus::default(), at(60))
}

/// The reason of the condition.
fn verdict(status: &FilesStatus) -> &'static str {
    status.problem().map_or("Applied", |problem| problem.reason.as_str())
}

fn file(observed: &Observed) -> FileStatus {
    first_status(&plan(), observed).files.remove(0)
}

#[test]
fn reports_are_counted_against_the_running_pods() {
    let applied = |name| report(name, FollowerState::Applied);
    let refused = |name| report(name, FollowerState::Refused);
    let of_other_application = FollowerStatus { application: "other".to_owned(), ..applied("b") };
    let kept = "keeps the previous version: /-/reload answered 500";
    let silent = "1 of 2 pods have applied conf. b has not reported";
    for (reports, state, summary) in [
        (
            vec![applied("a"), applied("b"), refused("gone"), applied("starting")],
            FileState::Applied,
            "2 of 2 pods have applied conf",
        ),
        (vec![applied("a"), applied("gone")], FileState::Pending, silent),
        (vec![applied("a"), of_other_application], FileState::Pending, silent),
        (vec![refused("b")], FileState::Refused, &format!("0 of 2 pods have applied conf. b {kept}")),
        (vec![applied("a"), refused("b"), applied("b")], FileState::Refused, "1 of 2 pods"),
        (vec![applied("a"), applied("b"), refused("starting")], FileState::Refused, "2 of 3 pods"),
    ] {
        let file = file(&observed(reports));
        assert!(file.state == state && file.summary().starts_with(summary), "{summary}: {file:?}");
    }
}

#[test]
fn a_pod_that_is_older_than_its_entry_needs_a_restart() {
    let mut observed = observed(vec![report("a", FollowerState::Applied), report("b", FollowerState::Applied)]);
    let pods = observed.pods.get_mut("app").unwrap();
    pods.get_mut("a").unwrap().annotation = "older-sidecar+other+entry".to_owned();
    pods.get_mut("b").unwrap().annotation = "sidecar+same-key-in-another-folder".to_owned();
    assert!(
        file(&observed).summary().starts_with("1 of 2 pods have applied conf. b needs a restart"),
        "{:?}",
        file(&observed)
    );
}

#[test]
fn nobody_lacks_an_optional_key_that_does_not_exist() {
    let mut observed = observed(Vec::new());
    observed.sources.get_mut(&key()).unwrap().written.as_mut().unwrap().contents.clear();
    let mut plan = plan();
    for (optional, state, pods) in [(false, FileState::Pending, 2), (true, FileState::Applied, 0)] {
        plan.applications[0].entries[0].optional = optional;
        let file = first_status(&plan, &observed).files.remove(0);
        assert_eq!((file.state, file.pods), (state, pods));
    }
}

#[test]
fn reports_from_before_a_write_give_no_verdict_on_it() {
    for state in [FollowerState::Applied, FollowerState::Refused] {
        for (content, clock) in [(NEW, 1), (OLD, 0)] {
            let mut observed = observed(vec![report("a", state), report("b", state)]);
            let surveyed = observed.keys.get_mut(&key()).unwrap();
            surveyed.content = Some(content);
            surveyed.version = Some(version(clock));
            let file = file(&observed);
            assert_eq!((file.state, file.applied), (FileState::Pending, 0), "{state:?}, {clock}");
        }
    }
}

#[test]
fn nothing_is_applied_while_the_pods_are_unknown_or_the_mesh_is_in_doubt() {
    let mut unlisted = observed(Vec::new());
    unlisted.pods.clear();
    assert_eq!(file(&unlisted).state, FileState::Pending);

    let mut doubtful = observed(vec![report("a", FollowerState::Applied), report("b", FollowerState::Applied)]);
    doubtful.keys.get_mut(&key()).unwrap().doubt = Some("the daemon is not current".to_owned());
    assert_eq!(file(&doubtful).state, FileState::Pending);
}

#[test]
fn a_refusal_causes_one_event_however_many_pods_join_it() {
    let status = |names: &[&str]| {
        let reports = names.iter().map(|name| report(name, FollowerState::Refused));
        first_status(&plan(), &observed(reports.collect()))
    };
    assert_eq!(status(&["a"]).events_since(&status(&[])).len(), 1);
    assert_eq!(status(&["a", "b"]).events_since(&status(&["a"])), []);
}

#[test]
fn a_report_counts_unless_the_content_may_have_harmed_the_pod() {
    let unready = |since| running(-99, Some(since));
    let starting = || running(50, Some(49));
    for (case, pods, applied, expected) in [
        ("all crash", [crashing(3), crashing(3)], 0, "Unhealthy"),
        ("one crashes", [healthy(), crashing(3)], 1, "Unhealthy"),
        ("an init container crashes", [healthy(), ListedPod { is_running: false, ..crashing(3) }], 1, "Unhealthy"),
        ("one turns unready", [healthy(), unready(5)], 1, "Unhealthy"),
        ("one was unready before", [of_next_template(healthy()), unready(-5)], 2, "Applied"),
        ("all were unready before", [unready(-5), unready(-5)], 0, "Pending"),
        ("one crashed before", [healthy(), crashing(-5)], 2, "Applied"),
        ("all crashed before", [crashing(-5), crashing(-5)], 0, "Unhealthy"),
        ("one more replica starts", [healthy(), starting()], 2, "Applied"),
        ("a release starts", [healthy(), of_next_template(starting())], 1, "Pending"),
        ("a release replaces the harmed", [crashing(3), of_next_template(healthy())], 1, "Pending"),
        ("Jobs are retried", [of_job(crashing(3)), of_job(unready(5))], 2, "Applied"),
        ("a Job excuses nobody", [of_job(healthy()), unready(-5)], 1, "Pending"),
    ] {
        let status = first_status(&plan(), &with_pods(pods.map(|pod| (pod, FollowerState::Applied)).into()));
        assert_eq!((status.files[0].applied, verdict(&status)), (applied, expected), "{case}");
        assert_eq!(status.events_since(&FilesStatus::default()).len(), usize::from(expected == "Unhealthy"), "{case}");
        assert_eq!(status.events_since(&status), [], "{case}");
    }
}

#[test]
fn the_new_pods_of_a_rolling_update_decide() {
    use FollowerState::{Applied, Pending, Refused};
    for (old, new, expected) in [
        (Refused, Pending, "Pending"),
        (Refused, Applied, "Pending"),
        (Applied, Refused, "Refused"),
        (Refused, Refused, "Refused"),
    ] {
        let successor = ListedPod { is_running: new == Applied, ..of_next_template(healthy()) };
        let status = first_status(&plan(), &with_pods(vec![(healthy(), old), (successor, new)]));
        assert_eq!(verdict(&status), expected, "{old:?} {new:?}");
    }
}

#[test]
fn a_release_that_is_stuck_hides_no_refusal() {
    let stuck = ListedPod { is_running: false, ..of_next_template(healthy()) };
    let observed = with_pods(vec![(healthy(), FollowerState::Refused), (stuck, FollowerState::Pending)]);
    for (now, expected) in [(600, "Pending"), (602, "Refused")] {
        assert_eq!(
            verdict(&FilesStatus::compute(&plan(), &observed, &FilesStatus::default(), at(now))),
            expected,
            "{now}"
        );
    }
}

#[test]
fn a_new_pod_that_crashes_is_not_blamed_on_a_content_with_which_another_has_long_run() {
    for (replica_started, created, expected) in [(5, 700, "Applied"), (5, 500, "Unhealthy"), (-5, 700, "Unhealthy")] {
        let mut newcomer = running(created, Some(created));
        newcomer.vitals.last_crash =
            Some(Crash { container: "app".to_owned(), started: at(701), ended: at(703), restarted: None });
        let pods = [running(replica_started, None), newcomer].map(|pod| (pod, FollowerState::Applied));
        let status = FilesStatus::compute(&plan(), &with_pods(pods.into()), &FilesStatus::default(), at(710));
        assert_eq!(verdict(&status), expected, "{replica_started} {created}");
    }
}

#[test]
fn a_follower_without_memory_names_the_field_to_raise() {
    let killed = || ListedPod { follower_was_oom_killed: true, ..healthy() };
    let file = file(&with_pods(vec![(killed(), FollowerState::Applied), (killed(), FollowerState::Pending)]));
    assert!(file.applied == 1 && file.summary().contains("raise maxSize"), "{file:?}");
    assert!(file.summary().contains("followerResources"), "{file:?}");
}

#[test]
fn only_a_pod_that_has_worked_has_crashed_since_the_change() {
    for (was_ready, expected) in
        [(true, "has crashed since the change"), (false, "has never been ready"), (false, "previous log")]
    {
        let mut pod = crashing(3);
        pod.availability.was_ready = was_ready;
        let file = file(&with_pods(vec![(pod, FollowerState::Applied)]));
        assert!(file.unhealthy == 1 && file.summary().contains(expected), "{file:?}");
    }
}

/// Each row starts with the status of the row before.
#[test]
fn a_failure_outlasts_its_pods_until_another_pod_or_content_ends_it() {
    use FollowerState::{Applied, Pending, Refused};
    let one = |pod, state| with_pods(vec![(pod, state)]);
    let none = || with_pods(Vec::new());
    let written_later = |content, mut observed: Observed| {
        let surveyed = observed.keys.get_mut(&key()).unwrap();
        surveyed.content = Some(content);
        surveyed.version = Some(format!("{:016x}{:016x}", 1_u64 << 40, 1).parse().unwrap());
        let written = observed.sources.get_mut(&key()).unwrap().written.as_mut().unwrap();
        written.contents.insert("conf".to_owned(), content);
        observed
    };
    let mut status = FilesStatus::default();
    for (step, observed, expected) in [
        ("nobody runs", none(), "Applied"),
        ("a refusal", one(healthy(), Refused), "Refused"),
        ("its pod is gone", none(), "Pending"),
        ("the mesh is away", Observed::default(), "Pending"),
        ("a pod without a verdict", one(healthy(), Pending), "Pending"),
        ("the same content again", written_later(NEW, none()), "Pending"),
        ("a new pod accepts it", one(running(59, None), Applied), "Applied"),
        ("that pod is gone", none(), "Applied"),
        ("a crash before a rewrite", written_later(NEW, one(crashing(3), Applied)), "Unhealthy"),
        ("the crashed pod is gone", none(), "Pending"),
        ("a Job reads the files", one(of_job(running(5, None)), Applied), "Pending"),
        ("the Job is gone", none(), "Pending"),
        ("its successor starts", one(running(59, None), Applied), "Pending"),
        ("its successor lasts", one(running(30, None), Applied), "Applied"),
        ("another crash", one(crashing(3), Applied), "Unhealthy"),
        ("another content", written_later(OLD, none()), "Applied"),
    ] {
        status = FilesStatus::compute(&plan(), &observed, &status, at(60));
        assert_eq!(verdict(&status), expected, "{step}: {status:?}");
    }
}

#[test]
fn without_notify_the_programs_are_unasked() {
    let observed = observed(vec![report("a", FollowerState::Applied)]);
    let mut plan = plan();
    for (notify, unasked) in [(true, 0), (false, 1)] {
        plan.applications[0].entries[0].notify = notify;
        assert_eq!(first_status(&plan, &observed).files[0].unasked, unasked);
    }
}

#[test]
fn doubtful_entries_are_named_until_they_are_corrected() {
    let prefix: TopicFilter = "flags/*".parse().unwrap();
    let flags = PlannedConfigMap { name: "flags".to_owned(), destination: prefix.clone(), rollout: None };
    let plan = Plan { config_maps: vec![flags], ..plan() };
    let compute = |entries: &[(&str, &str)], previous: &FilesStatus| {
        let doubtful_entries = entries.iter().map(|&(name, cause)| (name.to_owned(), cause.to_owned())).collect();
        let written = Some(Written { doubtful_entries, ..Written::default() });
        let sources = [(prefix.clone(), SourceState { written, ..SourceState::default() })].into();
        FilesStatus::compute(&plan, &Observed { sources, ..Observed::default() }, previous, Timestamp::UNIX_EPOCH)
    };

    let named = compute(&[("a", "no flag"), ("b.json", "no JSON"), ("c", "no flag")], &FilesStatus::default());
    let problem = "programs may misread b.json in ConfigMap flags (no JSON); a, c in ConfigMap flags (no flag)";
    assert_eq!(named.doubtful_entries.as_ref().unwrap().problem, problem);
    assert_eq!(named.config_maps[0].state, ConfigMapState::Written);

    let of_new_leader = FilesStatus::unknown(&plan, &named, "connecting");
    assert_eq!(of_new_leader.doubtful_entries, named.doubtful_entries);
    assert_eq!(compute(&[], &named).doubtful_entries, None);
}

#[test]
fn only_a_config_map_shows_its_whole_hash() {
    let observed = with_pods(vec![(healthy(), FollowerState::Refused)]);
    let whole = first_status(&plan(), &observed);
    assert_eq!(whole.files[0].content, Some(NEW.to_string()));

    // The failure outlasts its pod, whether the previous status has the whole hash or its beginning.
    let plan = Plan { config_maps: Vec::new(), ..plan() };
    let mut previous = whole;
    for _ in 0..2 {
        previous = FilesStatus::compute(&plan, &with_pods(Vec::new()), &previous, at(61));
        let file = &previous.files[0];
        let change = file.last_change.as_ref().unwrap();
        assert_eq!(file.content.as_deref(), Some("b3:0202020202020202"));
        assert_eq!(change.content, "b3:0202020202020202");
        assert_eq!(change.failures.len(), 1);
    }
}

#[test]
fn a_failed_lookup_is_named_whatever_the_doubts_say() {
    let kinds = |observed: &Observed| {
        let status = first_status(&plan(), observed);
        [status.config_maps[0].message_kind, status.files[0].message_kind]
    };
    let mut observed = with_pods(vec![(healthy(), FollowerState::Applied)]);
    observed.has_lookup_failed = true;
    assert_eq!(kinds(&observed), [None, None], "the sessions of the operator still work");

    observed.sources.get_mut(&key()).unwrap().doubt = Some("reworded".to_owned());
    observed.keys.get_mut(&key()).unwrap().doubt = Some("reworded".to_owned());
    assert_eq!(kinds(&observed), [Some(MessageKind::LookupFailed); 2]);

    observed.has_lookup_failed = false;
    assert_eq!(kinds(&observed), [None, None]);
}

#[test]
fn a_failed_lookup_hides_no_other_reason_while_the_sessions_work() {
    let observed = with_pods(vec![(healthy(), FollowerState::Applied)]);
    let mut status = first_status(&plan(), &observed);
    status.config_maps[0].state = ConfigMapState::Pending;
    status.config_maps[0].message = Some("step 1 of 2 waits for a pod".to_owned());
    let before = status.clone();
    status.name_failed_lookup(&observed);
    assert_eq!(status, before);
}
