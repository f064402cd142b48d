//! Keeps a file or a folder equal to a key.
//!
//! A version takes these steps: it is downloaded out of the program's view, checked, installed by one rename, and confirmed by
//! the program. If the program refuses it, the last good version is put back. What a restart needs of that is on the disk.
//!
//! | Module | Does |
//! | --- | --- |
//! | `options`, `failure` | what the user asks for, and what can go wrong |
//! | `action`, `freshness`, `kubelet`, `selector` | which version is wanted, without I/O |
//! | `applier`, `late_inputs`, `group` | what is done next, without I/O |
//! | `own_volume`, `tracker` | what the kubelet and the mesh have |
//! | `disk`, `store` | where the versions are, and how they are switched |
//! | `unpack`, `download` | how a value becomes a candidate |
//! | `command`, `notify`, `signal`, `turns` | how a candidate is checked, and how the program is told |
//! | `volume`, `driver` | how the decisions are carried out |
//! | `journal`, `reporter` | what the log and the mesh are told |

pub(crate) mod failure;
mod notify;
mod signal;
pub(crate) mod kubelet;
mod own_volume;
pub(crate) mod late_inputs;
mod options;
pub(crate) mod action;
pub(crate) mod freshness;
pub(crate) mod selector;
pub(crate) mod applier;
pub(crate) mod group;
mod tracker;
pub(crate) mod disk;
pub(crate) mod store;
mod unpack;
mod download;
mod command;
mod turns;
mod executor;
mod journal;
mod driver;
mod reporter;

use futures::future::{join_all, try_join_all};
use overlay_client::Values;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::log::Log;
use driver::{Channels, Driver, Until};
use reporter::Reporter;
use tracker::Tracker;
use turns::Turns;

pub use failure::FollowError;
pub use notify::{InvalidUrl, NotifyUrl};
pub use options::{FollowOptions, Reload, ReportOptions};
pub use own_volume::OwnVolume;
pub use signal::ProcessSignal;
pub use store::has_version;
pub use unpack::Limits;

/// Keeps one path equal to one key. A process may run many side by side.
#[derive(Clone, Debug)]
pub struct Follower {
    /// The mesh.
    pub values: Values,
    /// What is followed, and how.
    pub options: FollowOptions,
    /// Gets a line for each version and each problem.
    pub log: Log,
}

impl Follower {
    /// Follows the key until `stop` is ready, and then removes its report.
    ///
    /// # Errors
    /// The path cannot be used, or the token doesn't allow reading the key. Every later failure is logged and reported.
    pub async fn run(&self, report: &ReportOptions, stop: impl Future<Output = ()>) -> Result<(), FollowError> {
        Self::run_all(std::slice::from_ref(self), report, stop).await
    }

    /// Runs followers that switch their files together.
    async fn run_group<'a>(
        group: &[&'a Self],
        mut driver: Driver<'a>,
        report: &ReportOptions,
        stop: &CancellationToken,
    ) -> Result<(), FollowError> {
        let mut members = Vec::new();
        for follower in group {
            let channels = driver.add(&follower.values, &follower.options, &follower.log).await?;
            let reporter = Reporter::new(&follower.values, &follower.options, report, &follower.log);
            members.push((follower, channels, reporter));
        }
        let mut connections = Vec::new();
        for (follower, Channels { tracked, outcomes }, reporter) in &mut members {
            let tracker = Tracker::new(&follower.values, &follower.options, &follower.log, driver.began());
            connections.push(async move {
                tokio::select! {
                    refused = tracker.run(Some(report), tracked) => refused,
                    never = reporter.run(outcomes.clone(), tracked.subscribe()) => match never {},
                }
            });
        }
        let ended = tokio::select! {
            Err(error) = try_join_all(connections) => Err(error.into()),
            ended = driver.run() => ended,
            () = stop.cancelled() => Ok(()),
        };
        let mut withdrawals = Vec::new();
        for (_, _, reporter) in &mut members {
            withdrawals.push(reporter.withdraw());
        }
        join_all(withdrawals).await;
        ended
    }

    /// Runs several followers until `stop` is ready or one of them fails. All then remove their reports. Those with the
    /// same [`Reload`] change their files one at a time, or together if their rollouts have `newTemplates: Latest`.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn run_all(
        followers: &[Self],
        report: &ReportOptions,
        stop: impl Future<Output = ()>,
    ) -> Result<(), FollowError> {
        let stopping = &CancellationToken::new();
        let groups = Self::groups(followers);
        let all_turns: Vec<Turns> = groups.iter().map(|_| Turns::new()).collect();
        let changes = watch::Sender::new(());
        let mut runs = Vec::new();
        for (index, group) in groups.iter().enumerate() {
            let first = groups.iter().position(|other| other[0].tells_same_program(group[0]));
            let driver = Driver::new(&all_turns[first.unwrap_or(index)], changes.clone(), Until::Stopped);
            runs.push(async move {
                let ended = Self::run_group(group, driver, report, stopping).await;
                stopping.cancel();
                ended
            });
        }
        let forward_stop = async {
            stopping.run_until_cancelled(stop).await;
            stopping.cancel();
        };
        let (results, ()) = tokio::join!(join_all(runs), forward_stop);
        results.into_iter().collect()
    }

    /// No group is empty.
    fn groups(followers: &[Self]) -> Vec<Vec<&Self>> {
        let mut groups: Vec<Vec<&Self>> = Vec::new();
        for follower in followers {
            match groups.iter_mut().find(|group| group[0].options.switches_with(&follower.options)) {
                Some(group) => group.push(follower),
                None => groups.push(vec![follower]),
            }
        }
        groups
    }

    fn tells_same_program(&self, other: &Self) -> bool {
        self.options.reload.is_some() && self.options.reload == other.options.reload
    }

    /// Waits until the path has the key's content. If the mesh can't tell what that is, a version from an earlier run will do.
    /// It writes no report.
    ///
    /// # Errors
    /// As [`Self::run`], or the content is refused.
    pub async fn once(&self) -> Result<(), FollowError> {
        self.run_without_report(Until::FirstVersion).await
    }

    /// The same, but it also ends without files if a current daemon has no value for the key.
    ///
    /// # Errors
    /// As [`Self::once`].
    pub async fn once_if_set(&self) -> Result<(), FollowError> {
        self.run_without_report(Until::FirstVersionIfSet).await
    }

    async fn run_without_report(&self, until: Until) -> Result<(), FollowError> {
        let turns = Turns::new();
        let mut driver = Driver::new(&turns, watch::Sender::new(()), until);
        let Channels { tracked, .. } = driver.add(&self.values, &self.options, &self.log).await?;
        let tracker = Tracker::new(&self.values, &self.options, &self.log, driver.began());
        tokio::select! {
            Err(error) = tracker.run(None, &tracked) => Err(error.into()),
            ended = driver.run() => ended,
        }
    }
}
