//! A program that reads its files at its start and when it is notified, and that the kubelet probes and restarts.

use std::fs;
use std::path::PathBuf;

use fastrand::Rng;

use super::checker::{Checker, Limit, Reader};
use super::platform::{ApiServer, Content, Harm, Image, Mesh, Mode};
use crate::follower::failure::Failure;
use crate::rollout::Phase;

pub(super) const FILE: &str = "number";
const LONGEST_BACKOFF: u64 = 300;

/// What every part of a run can reach.
pub(super) struct Context {
    pub(super) mode: Mode,
    pub(super) now: u64,
    pub(super) random: Rng,
    pub(super) api: ApiServer,
    pub(super) mesh: Mesh,
    pub(super) checker: Checker,
}

/// What a running program does with a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reload {
    /// It answers a POST, and refuses what it can't load.
    Answers,
    /// It gets a signal, and silently keeps what it had if it can't load the change.
    Silent,
    /// It reads its files only at its start.
    Never,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Behaviour {
    pub(super) reload: Reload,
    /// The least seconds from its start until it is ready.
    pub(super) boot: u64,
    /// The most seconds that its readiness probe takes to fail.
    pub(super) probe: u64,
    /// Whether a content that makes it unready lets it become ready first.
    pub(super) fails_late: bool,
}

/// Where a program finds one ConfigMap.
pub(super) enum Mount {
    Follower(PathBuf),
    /// None while the kubelet can't set the volume up.
    Kubelet(Option<Content>),
}

pub(super) struct Program {
    pub(super) reader: Reader,
    pub(super) image: Image,
    pub(super) behaviour: Behaviour,
    pub(super) mounts: Vec<Mount>,
    pub(super) has_new_secret: bool,
    /// Until when a database that its probe checks is unreachable.
    pub(super) outage_until: u64,
    /// The content of each mount. Empty while the program does not run.
    pub(super) loaded: Vec<Content>,
    /// What these contents do to it.
    pub(super) harm: Option<Harm>,
    pub(super) status: Status,
    starts_at: u64,
    probed_at: u64,
    harmed_at: u64,
}

/// What the kubelet says about a program.
pub(super) struct Status {
    pub(super) phase: Phase,
    pub(super) ready_since: Option<i64>,
    pub(super) last_ready: Option<u64>,
    pub(super) restarts: u32,
}

impl Program {
    pub(super) fn new(reader: Reader, image: Image, behaviour: Behaviour, mounts: Vec<Mount>, starts_at: u64) -> Self {
        Self {
            reader,
            image,
            behaviour,
            mounts,
            has_new_secret: false,
            outage_until: 0,
            loaded: Vec::new(),
            harm: None,
            status: Status { phase: Phase::Pending, ready_since: None, last_ready: None, restarts: 0 },
            starts_at,
            probed_at: 0,
            harmed_at: 0,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.status.ready_since.is_some()
    }

    pub(super) fn tick(&mut self, cx: &mut Context) {
        if self.loaded.is_empty() {
            return self.start(cx);
        }
        let (edited_at, edit) = cx.checker.last_edit();
        let awaits_edit = self.harm.is_some() && self.loaded[0].needs == Some(edit.number) && cx.now < edited_at + 10;
        if awaits_edit && cx.now == self.harmed_at {
            cx.checker.limits.insert((Limit::StaggeredPair, self.reader.workload));
        }
        match self.harm {
            Some(Harm::Refused) => self.crash(cx),
            Some(Harm::Crash) if cx.now >= self.harmed_at => self.crash(cx),
            Some(Harm::Unready) if cx.now >= self.harmed_at => self.status.ready_since = None,
            _ if cx.now < self.outage_until => self.status.ready_since = None,
            Some(Harm::Unready) if !self.behaviour.fails_late => {}
            _ if cx.now >= self.probed_at => {
                self.status.ready_since.get_or_insert(cx.now.cast_signed());
                self.status.phase = Phase::Running;
                if self.harm.is_some() && self.status.last_ready.is_none() {
                    cx.checker.limits.insert((Limit::BrieflyReady, self.reader.workload));
                }
            }
            _ => {}
        }
        if self.is_ready() {
            self.status.last_ready = Some(cx.now);
        }
    }

    pub(super) fn crash(&mut self, cx: &mut Context) {
        if !self.loaded.is_empty() {
            cx.checker.trace(format!("{:?} crashes", self.reader));
            self.loaded.clear();
            self.status.phase = Phase::Running;
            self.status.ready_since = None;
            self.starts_at = cx.now + LONGEST_BACKOFF.min(10 << self.status.restarts.min(5));
            self.status.restarts += 1;
        }
    }

    /// A program that a content has broken may fail on any reload, also on that of the cure.
    pub(super) fn reload(&mut self, cx: &mut Context) -> Result<(), Failure> {
        let reload = self.behaviour.reload;
        if self.loaded.is_empty() {
            return if reload == Reload::Never { Ok(()) } else { Err(Failure::NotReady("nothing listens".to_owned())) };
        }
        let contents = self.read(cx).unwrap();
        let harm = self.harm_of(&contents);
        if self.behaviour.fails_late && self.harm == Some(Harm::Crash) && contents != self.loaded && cx.random.bool() {
            self.crash(cx);
            return Err(Failure::Refused("no answer".to_owned()));
        }
        match (reload, harm) {
            (Reload::Answers, Some(Harm::Refused)) => return Err(Failure::Refused("500".to_owned())),
            (Reload::Silent, Some(Harm::Refused)) | (Reload::Never, Some(_)) => {
                // A Secret that is late is no broken file.
                let is_broken = contents.iter().any(|content| content.harm.is_some());
                cx.checker.limits.extend(is_broken.then_some((Limit::SilentProgram, self.reader.workload)));
            }
            (Reload::Answers | Reload::Silent, _) if contents != self.loaded => {
                if harm.is_some() && !self.reader.is_protected {
                    self.note_unstaged_harm(&contents, cx);
                }
                self.load(contents, cx);
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes the two ways in which a harmful change reaches the ready pod of a new template without steps.
    fn note_unstaged_harm(&self, contents: &[Content], cx: &mut Context) {
        if contents == [cx.api.latest(0)] && contents[0].number == 0 {
            cx.checker.limits.insert((Limit::EarlyRevert, self.reader.workload));
        }
        if self.status.ready_since.is_some_and(|since| cx.now.cast_signed() - since <= 5) {
            cx.checker.limits.insert((Limit::StartingPod, self.reader.workload));
        }
    }

    pub(super) fn lacks_item_in(&self, content: Content) -> bool {
        content.harm_to(self.reader.workload, self.image) == Some(Harm::MissingItem)
    }

    fn start(&mut self, cx: &mut Context) {
        if cx.now < self.starts_at {
            return;
        }
        let Some(contents) = self.read(cx) else { return };
        if self.status.phase == Phase::Pending {
            self.status.phase = Phase::Starting;
        }
        self.probed_at = cx.now + self.behaviour.boot;
        self.load(contents, cx);
    }

    fn read(&self, cx: &mut Context) -> Option<Vec<Content>> {
        let mut contents = Vec::new();
        for mount in &self.mounts {
            contents.push(match mount {
                Mount::Follower(folder) => {
                    cx.api.contents[&fs::read_to_string(folder.join(FILE)).ok()?.parse().unwrap()]
                }
                Mount::Kubelet(content) => (*content)?,
            });
        }
        for content in &contents {
            cx.checker.handle_read(self.reader, *content);
        }
        Some(contents)
    }

    fn harm_of(&self, contents: &[Content]) -> Option<Harm> {
        let lacks_secret = !self.has_new_secret && contents.iter().any(|content| content.needs_secret);
        if self.image == Image::Broken || lacks_secret {
            return Some(Harm::Refused);
        }
        let is_met = |needed: usize| contents.len() == 1 || contents.iter().any(|other| other.number == needed);
        let mut suspects = contents.iter().filter(|content| !content.needs.is_some_and(is_met));
        suspects.find_map(|content| content.harm_to(self.reader.workload, self.image))
    }

    fn load(&mut self, contents: Vec<Content>, cx: &mut Context) {
        self.harm = self.harm_of(&contents);
        self.loaded = contents;
        self.probed_at = self.probed_at.max(cx.now + cx.random.u64(1..6));
        let longest = if self.harm == Some(Harm::Unready) { self.behaviour.probe } else { 25 };
        self.harmed_at = cx.now + cx.random.u64(1..longest);
    }
}
