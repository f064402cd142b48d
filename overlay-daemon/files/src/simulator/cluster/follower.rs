//! One run of a pod's follower. This takes the place of the driver, the trackers and the reporters.

use std::fs;
use std::path::Path;
use std::time::Duration;

use overlay_client::{ObjectName, REPORT_PREFIX, Version};

use super::platform::{APPLICATION, KEYS};
use super::program::{Context, FILE, Program};
use crate::Log;
use crate::content::Revision;
use crate::follower::FollowOptions;
use crate::follower::action::{Action, DiskAction};
use crate::follower::applier::Applier;
use crate::follower::failure::Failure;
use crate::follower::group::{Group, Task};
use crate::follower::late_inputs::RetryPolicy;
use crate::follower::selector::VersionSelector;
use crate::follower::store::{Listener, PathKind, Store};
use crate::report::{FORMAT, Report};
use crate::target::{FollowerId, TemplateHash};

const RENEWAL_SECONDS: u64 = 25;
/// A follower that takes more actions without a pause is in a loop.
const MAX_ACTIONS_PER_TICK: usize = 50;

/// What follows one ConfigMap.
pub(super) struct Member {
    config_map: usize,
    pub(super) selector: VersionSelector,
    store: Store,
    last_action: Option<DiskAction>,
    /// A watch keeps the values that the mesh has lost.
    key: Option<Revision>,
    new_version: Option<Revision>,
    target: Option<Version>,
    reported: Option<Report>,
    renews_at: u64,
}

impl Member {
    pub(super) fn open(
        config_map: usize,
        folder: &Path,
        listener: Listener,
        volume: Option<&str>,
        template: Option<TemplateHash>,
    ) -> Self {
        let options = FollowOptions::new(KEYS[config_map].parse().unwrap(), folder.to_owned());
        let store = Store::open(options, PathKind::Folder, listener, Log::new(|_| ())).unwrap();
        Self {
            config_map,
            selector: VersionSelector::new(volume.map(str::to_owned), template, store.stored()),
            store,
            last_action: None,
            key: None,
            new_version: None,
            target: None,
            reported: None,
            renews_at: 0,
        }
    }

    fn carry_out(&mut self, action: DiskAction) -> Result<(), Failure> {
        // Nothing damages the files here, and repeated inspections would take most of a run's time.
        let is_repeated = self.last_action.replace(action) == Some(action) && matches!(action, DiskAction::Inspect(_));
        if is_repeated { Ok(()) } else { Ok(self.store.carry_out(action)?) }
    }

    fn fetch(&mut self, name: ObjectName, is_connected: bool, program: &Program, cx: &Context) -> Result<(), Failure> {
        let is_in_mesh = is_connected && self.key.iter().chain(&self.new_version).any(|value| value.content == name);
        if !is_in_mesh && !self.selector.is_mounted(name) {
            return Err(Failure::NotReady("the mesh is away".to_owned()));
        }
        let content = cx.api.content(name);
        if program.lacks_item_in(content) {
            return Err(Failure::Refused("an item is missing".to_owned()));
        }
        fs::write(self.store.begin_staging(0)?.join(FILE), content.number.to_string())?;
        Ok(self.store.finish_staging()?)
    }
}

/// Members that switch their files together. With `Latest`, a pod has one such group, and otherwise one for each ConfigMap.
pub(super) struct Follower {
    pub(super) began: u64,
    pub(super) members: Vec<Member>,
    pub(super) group: Group,
    is_connected: bool,
}

impl Follower {
    pub(super) fn start(members: Vec<Member>, policy: RetryPolicy, cx: &mut Context) -> Self {
        let mut group = Group::default();
        for member in &members {
            group.add(Applier::new(member.store.stored(), cx.random.u64(..)), policy);
        }
        Self { began: cx.now, members, group, is_connected: false }
    }

    pub(super) fn disconnect(&mut self) {
        self.is_connected = false;
        for member in &mut self.members {
            member.reported = None;
            member.selector.handle_doubt();
        }
    }

    /// A watch that connects sends its values before it is current. Later, a target may overtake them.
    pub(super) fn watch(&mut self, id: FollowerId, cx: &mut Context) {
        let time = self.time(cx);
        let gets_values = !self.is_connected || cx.random.u8(..4) > 0;
        for member in &mut self.members {
            let values = &cx.mesh.values[member.config_map];
            if gets_values {
                member.key = values.key.or(member.key);
                member.new_version = values.new_version.or(member.new_version);
                member.selector.handle_values(member.key, member.new_version);
            }
            if let Some((version, target)) = &values.target
                && member.selector.report().targets.is_some()
                && member.target.replace(*version) != Some(*version)
            {
                member.selector.handle_target(target, id, time);
            }
            member.selector.handle_current(time);
        }
        self.is_connected = true;
    }

    /// Returns whether the program has accepted a new version.
    pub(super) fn act(&mut self, program: &mut Program, cx: &mut Context) -> bool {
        let time = self.time(cx);
        let group_time = VersionSelector::time_of_group(self.members.iter().map(|member| &member.selector), time);
        let mut has_accepted = false;
        for _ in 0..MAX_ACTIONS_PER_TICK {
            for (index, member) in self.members.iter_mut().enumerate() {
                member.store.save_selector_state(member.selector.state()).unwrap();
                self.group.handle_watch(index, member.selector.choose(group_time), time);
            }
            let (actions, result) = match self.group.poll_task(time) {
                None => return has_accepted,
                Some(Task::Act(index, action)) => (vec![(index, action)], self.carry_out(index, action, program, cx)),
                Some(Task::Notify(waiting)) => (waiting, program.reload(cx)),
                Some(Task::RepeatSignal) => (Vec::new(), program.reload(cx)),
            };
            for (index, action) in actions {
                let in_place = self.members[index].store.stored().in_place;
                has_accepted |= self.group.handle_done(index, action, result.clone(), in_place, time).is_some();
            }
            // The follower may be killed between any two actions.
            if cx.random.u8(..10) == 0 {
                return has_accepted;
            }
        }
        cx.checker.fail(format!("the follower of {:?} is in a loop", program.reader));
        has_accepted
    }

    fn carry_out(
        &mut self,
        index: usize,
        action: Action,
        program: &mut Program,
        cx: &mut Context,
    ) -> Result<(), Failure> {
        match action {
            Action::Disk(action) => self.members[index].carry_out(action),
            Action::Fetch(revision) => self.members[index].fetch(revision.content, self.is_connected, program, cx),
            Action::Notify(_) => program.reload(cx),
        }
    }

    pub(super) fn report(&mut self, name: &str, cx: &mut Context) {
        for (index, member) in self.members.iter_mut().enumerate() {
            let outcome = self.group.outcome(index);
            let selection = member.selector.report();
            let is_known =
                member.reported.as_ref().is_some_and(|last| last.outcome == outcome && last.selection == selection);
            if !self.is_connected || (is_known && cx.now < member.renews_at) {
                continue;
            }
            let key = KEYS[member.config_map];
            let report = Report { format: FORMAT, key: key.to_owned(), outcome, selection, ..Report::default() };
            cx.mesh.write_report(format!("{REPORT_PREFIX}{APPLICATION}/{name}/{key}"), report.clone(), cx.now);
            member.reported = Some(report);
            member.renews_at = cx.now + RENEWAL_SECONDS;
        }
    }

    fn time(&self, cx: &Context) -> Duration {
        Duration::from_secs(cx.now - self.began)
    }
}
