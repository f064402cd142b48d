//! Describes the members of a mesh for tests, as in `mesh(&[ready().sessions(1), unready().sessions(1), down()])`.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use overlay_api::build::labels;
use overlay_api::daemon_admin::values::ValueReport;
use overlay_api::resource::OverlayNode;

use super::survey::{Member, Transition};
use super::value_gate::ValueSettings;
use crate::mesh::daemons::Report;

/// The default of `spec.gossip.fanout`. In the small meshes of these tests, it makes every daemon a peer of every other.
pub(super) const FANOUT: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PodState {
    Ready,
    Unready,
    Starting,
    Down,
    Crashed,
    Terminating,
    OnLostNode,
}

/// A pod and its daemon. Unless a test says more, a running daemon answers, has neither objects nor values, and has a
/// session with each other one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Daemon {
    state: PodState,
    report: Report,
    sessions: Option<usize>,
    is_silent: bool,
    restart_hash: &'static str,
    pub is_updated: bool,
}

pub(super) fn ready() -> Daemon {
    Daemon::new(PodState::Ready)
}

/// A daemon that has run for a while and is not ready, as under overload.
pub(super) fn unready() -> Daemon {
    Daemon::new(PodState::Unready)
}

/// A daemon in a new pod, which runs and is not ready yet.
pub(super) fn starting() -> Daemon {
    Daemon::new(PodState::Starting)
}

/// A daemon that has never run, in a pod that is no longer new.
pub(super) fn down() -> Daemon {
    Daemon::new(PodState::Down)
}

/// A daemon that is down after it has run.
pub(super) fn crashed() -> Daemon {
    Daemon::new(PodState::Crashed)
}

pub(super) fn terminating() -> Daemon {
    Daemon::new(PodState::Terminating)
}

pub(super) fn on_lost_node() -> Daemon {
    Daemon::new(PodState::OnLostNode).silent()
}

impl Daemon {
    fn new(state: PodState) -> Self {
        let report = Report { values: values::empty(), ..Report::default() };
        Self { state, report, sessions: None, is_silent: false, restart_hash: "original", is_updated: false }
    }

    /// The daemon doesn't answer the operator.
    pub(super) fn silent(mut self) -> Self {
        self.is_silent = true;
        self
    }

    pub(super) fn sessions(mut self, count: usize) -> Self {
        self.sessions = Some(count);
        self
    }

    pub(super) fn configured_peers(mut self, count: usize) -> Self {
        self.report.configured_peers = count;
        self
    }

    /// Adds objects that have a second keeper.
    pub(super) fn paired_objects(mut self, count: usize) -> Self {
        self.report.kept_objects += count;
        self
    }

    /// Adds objects that have no other keeper.
    pub(super) fn only_copies(mut self, count: usize) -> Self {
        self.report.kept_objects += count;
        self.report.only_copies += count;
        self
    }

    /// See [`values`] for common reports.
    pub(super) fn values(mut self, values: ValueReport) -> Self {
        self.report.values = values;
        self
    }

    /// The daemon has started with other settings than the rest, such as other tenants.
    pub(super) fn reconfigured(mut self) -> Self {
        self.restart_hash = "reconfigured";
        self
    }

    /// The pod has the latest template.
    pub(super) fn updated(mut self) -> Self {
        self.is_updated = true;
        self
    }

    fn is_running(&self) -> bool {
        matches!(self.state, PodState::Ready | PodState::Unready | PodState::Starting)
    }

    /// `running` is the number of running daemons in the mesh.
    fn into_member(self, name: String, running: usize) -> Member {
        let mut pod = Pod::default();
        pod.annotations_mut().insert(labels::RESTART_HASH.to_owned(), self.restart_hash.to_owned());
        let sessions = self.sessions.unwrap_or(running.saturating_sub(1));
        // The last daemon is asked even while it terminates.
        let is_asked = self.is_running() || (self.state == PodState::Terminating && running == 0);
        let report = (is_asked && !self.is_silent).then_some(Report { sessions, ..self.report });
        let base = Member { name, pod: Some(pod), is_silent: self.is_silent, report, ..Member::default() };
        match self.state {
            PodState::Ready => Member { is_running: true, is_ready: true, ..base },
            PodState::Unready => Member { is_running: true, ..base },
            PodState::Starting => {
                Member { is_running: true, is_starting: true, transition: Some(Transition::Created), ..base }
            }
            PodState::Down => Member { is_starting: true, ..base },
            PodState::Crashed => Member { is_starting: true, has_crashed: true, ..base },
            PodState::Terminating => {
                Member { pod: None, is_starting: true, transition: Some(Transition::Terminating), ..base }
            }
            PodState::OnLostNode => Member { is_running: true, is_on_lost_node: true, ..base },
        }
    }
}

/// The members `m-0`, `m-1` and so on.
pub(super) fn mesh(daemons: &[Daemon]) -> Vec<Member> {
    let running = daemons.iter().filter(|daemon| daemon.is_running()).count();
    daemons.iter().enumerate().map(|(ordinal, daemon)| daemon.into_member(format!("m-{ordinal}"), running)).collect()
}

/// The settings of a mesh with an empty spec.
pub(super) fn default_value_settings() -> ValueSettings {
    ValueSettings::of(&OverlayNode::new("m", Default::default()))
}

/// What daemons report about their values. Unless a name says otherwise, the mesh has ten values without a source.
pub(super) mod values {
    use overlay_api::daemon_admin::values::ValueReport;

    pub(crate) fn all() -> ValueReport {
        crate::testing::healthy_values()
    }

    pub(crate) fn all_but_one() -> ValueReport {
        ValueReport { values: 9, without_source: 9, ..all() }
    }

    pub(crate) fn with_source() -> ValueReport {
        ValueReport { without_source: 0, ..all() }
    }

    pub(crate) fn above_the_limits() -> ValueReport {
        ValueReport { bytes: 4 * all().max_bytes, ..all() }
    }

    pub(crate) fn empty() -> ValueReport {
        ValueReport { values: 0, without_source: 0, ..all() }
    }

    pub(crate) fn loading() -> ValueReport {
        ValueReport { remembers_since: 0, is_current: false, ..empty() }
    }

    pub(crate) fn not_current() -> ValueReport {
        ValueReport { is_current: false, ..all() }
    }

    pub(crate) fn some_dropped() -> ValueReport {
        ValueReport { has_dropped: true, ..all() }
    }
}
