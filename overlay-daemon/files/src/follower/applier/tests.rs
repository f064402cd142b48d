//! The rules that the simulator's checker can't see: when the applier gives up, and what it leaves undone.

use super::attempts::MAX_RESTORES;
use super::*;
use crate::follower::action::InPlace;
use crate::follower::failure::Failure;
use crate::timing::{INSPECTION_INTERVAL, SPREADING_TIME, STABLE_AFTER, STARTUP_GRACE};

const A: ObjectName = ObjectName([0xa; 32]);
const B: ObjectName = ObjectName([0xb; 32]);
const TIDY: Action = Action::Disk(DiskAction::Tidy);

fn revision(number: u64, content: ObjectName) -> Revision {
    Revision::new(format!("{number:032x}").parse().unwrap(), content)
}

fn accepted(content: ObjectName) -> Option<InPlace> {
    Some(InPlace { content, is_accepted: true, has_fallback: false, is_fallback: true, is_on_trial: false })
}

/// Only A is ever the version to go back to.
fn unanswered(content: ObjectName) -> Option<InPlace> {
    Some(InPlace {
        content,
        is_accepted: false,
        has_fallback: content != A,
        is_fallback: content == A,
        is_on_trial: false,
    })
}

fn refused() -> Result<(), Failure> {
    Err(Failure::Refused("no".to_owned()))
}

struct Script {
    applier: Applier,
    now: Duration,
}

impl Script {
    /// An earlier run has seen version 5.
    fn new(in_place: Option<InPlace>) -> Self {
        let stored =
            Stored { in_place, has_edited_file: false, newest: Some(revision(5, A).key_version), ..Stored::default() };
        Self { applier: Applier::new(stored, 1), now: Duration::ZERO }
    }

    fn watch(&mut self, value: Revision) {
        let watched =
            Watched { value: Some(value), health: WatchHealth::CurrentSince(Duration::ZERO), is_vouched: false };
        self.applier.handle_watch(watched, self.now);
    }

    /// The next action of the coming hour that is no inspection.
    fn next(&mut self) -> Option<Action> {
        let end = self.now + Duration::from_secs(3_600);
        while self.now < end {
            self.applier.handle_watch(self.applier.watched, self.now);
            match self.applier.poll_action(self.now) {
                None => self.now = self.applier.poll_timeout(),
                Some(action @ (Action::Disk(DiskAction::Inspect(_)) | TIDY)) => {
                    self.applier.handle_done(action, Ok(()), self.applier.files.in_place, self.now);
                }
                action => return action,
            }
        }
        None
    }

    #[track_caller]
    fn expect(&mut self, action: Action, result: Result<(), Failure>, in_place: Option<InPlace>) {
        assert_eq!(self.next(), Some(action));
        self.applier.handle_done(action, result, in_place, self.now);
    }

    fn install(&mut self, value: Revision) {
        self.expect(Action::Fetch(value), Ok(()), self.applier.files.in_place);
        self.expect(Action::Disk(DiskAction::Install(value)), Ok(()), unanswered(value.content));
    }

    fn accept(&mut self, content: ObjectName) {
        self.expect(Action::Notify(content), Ok(()), unanswered(content));
        self.expect(Action::Disk(DiskAction::Confirm), Ok(()), accepted(content));
    }

    fn refuse_b(&mut self) {
        self.expect(Action::Notify(B), refused(), unanswered(B));
        self.expect(Action::Disk(DiskAction::RollBack), Ok(()), unanswered(A));
    }
}

#[test]
fn a_refusal_is_reported_after_the_way_back_and_lasts_until_the_key_is_set_again() {
    let mut script = Script::new(accepted(A));
    script.watch(revision(6, B));
    script.install(revision(6, B));
    script.refuse_b();
    assert_eq!(script.applier.outcome().problem, None);
    script.accept(A);
    assert_eq!(script.next(), None);
    assert_eq!(script.applier.completion(), Completion::Refused(B));
    script.watch(revision(7, B));
    script.install(revision(7, B));
}

#[test]
fn a_program_that_fails_on_the_good_version_too_gets_exactly_one_more_attempt() {
    let mut script = Script::new(accepted(A));
    script.watch(revision(6, B));
    for _ in 0..2 {
        script.install(revision(6, B));
        script.refuse_b();
        script.expect(Action::Notify(A), refused(), unanswered(A));
        script.accept(A);
    }
    assert_eq!(script.next(), None);
}

#[test]
fn a_correction_that_comes_while_the_program_is_down_gets_another_attempt() {
    let mut script = Script::new(unanswered(A));
    script.watch(revision(6, B));
    script.install(revision(6, B));
    script.refuse_b();
    script.accept(A);
    script.install(revision(6, B));
}

#[test]
fn damaged_files_come_from_the_fallback_while_the_key_has_a_refused_version() {
    let mut script = Script::new(accepted(A));
    script.watch(revision(6, B));
    script.expect(Action::Fetch(revision(6, B)), refused(), accepted(A));
    assert_eq!(script.next(), None);
    script.applier.handle_done(Action::Disk(DiskAction::Inspect(None)), Ok(()), None, script.now);
    script.expect(Action::Disk(DiskAction::RollBack), Ok(()), unanswered(A));
    script.accept(A);
    assert_eq!(script.next(), None);
}

#[test]
fn a_change_that_is_taken_back_during_its_download_is_not_installed() {
    let mut script = Script::new(accepted(A));
    script.watch(revision(6, B));
    script.expect(Action::Fetch(revision(6, B)), Ok(()), accepted(A));
    script.watch(revision(7, A));
    assert_eq!(script.next(), None);
    assert_eq!(script.applier.completion(), Completion::Applied);
}

#[test]
fn once_needs_a_current_value_to_confirm_the_files_of_an_earlier_run() {
    let current = WatchHealth::CurrentSince(Duration::ZERO);
    for (earlier, value, health, expected) in [
        (accepted(A), Some(revision(5, A)), current, Completion::Applied),
        (accepted(A), Some(revision(6, B)), current, Completion::Applied),
        (accepted(A), Some(revision(5, A)), WatchHealth::Awaited, Completion::Working),
        (accepted(A), Some(revision(5, A)), WatchHealth::Doubtful, Completion::Unconfirmed),
        (accepted(A), Some(revision(6, B)), WatchHealth::Doubtful, Completion::Unconfirmed),
        (accepted(A), Some(revision(4, B)), WatchHealth::Doubtful, Completion::Unconfirmed),
        (accepted(A), None, WatchHealth::Doubtful, Completion::Unconfirmed),
        (accepted(A), None, current, Completion::Unconfirmed),
        (None, Some(revision(6, B)), WatchHealth::Doubtful, Completion::Applied),
        (None, None, WatchHealth::Doubtful, Completion::Working),
        (None, None, current, Completion::NoValue),
    ] {
        let mut script = Script::new(earlier);
        script.applier.handle_watch(Watched { value, health, is_vouched: false }, script.now);
        while let Some(action) = script.next() {
            let in_place = if matches!(action, Action::Fetch(_)) { earlier } else { accepted(B) };
            script.applier.handle_done(action, Ok(()), in_place, script.now);
        }
        assert_eq!(script.applier.completion(), expected, "{earlier:?}, {value:?}, {health:?}");
    }
}

#[test]
fn a_program_that_starts_with_its_follower_does_not_refuse_by_being_late() {
    let mut script = Script::new(unanswered(B));
    script.watch(revision(5, B));
    script.expect(Action::Notify(B), refused(), unanswered(B));
    script.now = STARTUP_GRACE;
    script.refuse_b();
}

#[test]
fn unanswered_files_of_an_earlier_run_make_way_for_their_correction() {
    let mut script = Script::new(unanswered(B));
    assert_eq!(script.next(), None);
    script.watch(revision(6, A));
    script.install(revision(6, A));
}

#[test]
fn an_older_value_is_believed_only_from_a_daemon_that_stays_current() {
    let mut script = Script::new(accepted(A));
    script.applier.handle_watch(
        Watched { value: Some(revision(4, B)), health: WatchHealth::Doubtful, is_vouched: false },
        script.now,
    );
    assert_eq!(script.next(), None);

    let mut script = Script::new(accepted(A));
    script.watch(revision(4, B));
    script.install(revision(4, B));
    assert_eq!(script.now, Duration::from_secs(15));
}

#[test]
fn files_that_keep_changing_are_given_up_and_those_that_rarely_do_are_not() {
    for (interval, last_action) in [(INSPECTION_INTERVAL, None), (STABLE_AFTER, Some(Action::Fetch(revision(5, A))))] {
        let mut script = Script::new(None);
        script.watch(revision(5, A));
        for _ in 0..=MAX_RESTORES {
            script.install(revision(5, A));
            script.accept(A);
            script.now += interval;
            script.applier.handle_done(Action::Disk(DiskAction::Inspect(None)), Ok(()), None, script.now);
            assert_eq!(script.applier.outcome().applied, None);
        }
        assert_eq!(script.next(), last_action);
    }
}

#[test]
fn a_withdrawn_candidate_goes_even_if_the_stable_content_cannot_be_fetched() {
    let on_trial = unanswered(B).map(|in_place| InPlace { is_accepted: true, is_on_trial: true, ..in_place });
    let mut script = Script::new(on_trial);
    let fetch = Action::Fetch(revision(6, A));
    script.watch(revision(6, A));
    while script.now < SPREADING_TIME {
        script.expect(fetch, Err(Failure::NotReady("the mesh is away".to_owned())), on_trial);
    }
    script.expect(Action::Disk(DiskAction::RollBack), Ok(()), unanswered(A));
    script.accept(A);
    assert_eq!(script.next(), None);
}
