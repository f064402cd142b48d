//! Keeps a file or a folder equal to a key.
//!
//! A program reads its configuration from the disk, and must never see half a version or be left with a broken one. So
//! a *follower* downloads each version into a staging folder, checks it, installs it with one rename, and notifies the
//! program. If nginx, for example, refuses to reload, the follower restores the last good version. The state of these
//! steps is on the disk, so a restarted follower continues them.
//!
//! | Term | Meaning |
//! | --- | --- |
//! | path | the file or folder that is kept equal to the key |
//! | program | the process that reads the files. When it is notified of a version, it accepts or refuses it |
//! | check | the user's command that may refuse a version before it is installed |
//! | version | a set of files, identified by its hash. Fields call that hash `content` |
//! | key version | the mesh's `Version` of one write. Setting the same files again gives a new key version |
//! | revision | a version together with its key version |
//! | wanted | the revision that should be at the path |
//! | in place | the intact version that is at the path |
//! | damage | a change or deletion of those files by somebody else. A periodic inspection finds it |
//! | current | said of a watch whose daemon has no reason to think that it misses a write |
//! | fallback | the saved version that a rollback restores |
//! | on trial | said of a canary's version, which the [rollout](crate::rollout) may still reject |
//! | target | the operator's statement of which version a pod should have. See [`crate::target`] |
//! | report | the value in the mesh in which a follower says which version it has applied |
//! | kubelet's volume | the pod's own ConfigMap volume, which is a second source of versions beside the mesh |
//! | group | followers that install their files together, and notify the program once. Most groups have one member |
//!
//! Three futures run side by side: the *tracker* watches the mesh and the kubelet, the *driver* changes the files, and
//! the *reporter* writes the result to the mesh. The driver asks the *selector* which version is wanted, and the
//! *applier* what to do next. In both, points in time are durations since the follower started.
//!
//! | Modules | Purpose |
//! | --- | --- |
//! | `options`, `related_changes`, `failure` | settings and errors |
//! | `freshness`, `kubelet`, `selector_state`, `selector` | select the wanted version, without I/O |
//! | `action`, `applier`, `late_inputs`, `group` | decide the next action, without I/O |
//! | `own_volume`, `tracker` | read the kubelet's volumes and the mesh |
//! | `disk`, `store` | keep versions on the disk, and switch between them |
//! | `unpack`, `download` | write a value into the staging folder |
//! | `command`, `notify`, `signal`, `turns` | check a version, and notify the program |
//! | `acceptances` | retries a refused version when the program has accepted other files |
//! | `executor`, `driver` | carry out the actions |
//! | `journal`, `reporter` | write the log and the report |

pub(crate) mod failure;
mod notify;
mod signal;
pub(crate) mod kubelet;
mod own_volume;
pub(crate) mod late_inputs;
mod options;
mod related_changes;
mod selector_state;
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
mod acceptances;
mod executor;
mod journal;
mod driver;
mod reporter;

use futures::future::{join_all, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use overlay_client::Values;
use tokio_util::sync::CancellationToken;

use crate::log::Log;
use acceptances::Acceptances;
use driver::{Channels, Driver, Until};
use reporter::Reporter;
use tracker::Tracker;
use turns::Turns;

pub use driver::OnceOutcome;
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
    /// The key, the path, and how versions are applied.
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

    /// Runs one group until `stop` is cancelled or a member fails.
    async fn run_group<'a>(
        group: &[&'a Self],
        mut driver: Driver<'a>,
        report: &ReportOptions,
        stop: &CancellationToken,
    ) -> Result<(), FollowError> {
        // Lock all paths first, so that an unusable path ends the group before any member reports.
        let mut members = Vec::new();
        for follower in group {
            let channels = driver.add(&follower.values, &follower.options, &follower.log).await?;
            let reporter = Reporter::new(&follower.values, &follower.options, report, &follower.log);
            members.push((follower, channels, reporter));
        }

        // Each member has its own tracker and reporter. All members share the driver.
        let mut connections = Vec::new();
        for (follower, Channels { tracked, outcomes }, reporter) in &mut members {
            let tracked = &*tracked;
            let tracker = Tracker::new(&follower.values, &follower.options, &follower.log, driver.began(), tracked);
            connections.push(async move {
                tokio::select! {
                    // A tracker ends only if the mesh refuses its watch. A reporter never ends.
                    refused = tracker.run(Some(report)) => refused,
                    never = reporter.run(outcomes.clone(), tracked.subscribe()) => match never {},
                }
            });
        }
        let ended = tokio::select! {
            Err(error) = try_join_all(connections) => Err(error.into()),
            Err(error) = driver.run() => Err(error),
            () = stop.cancelled() => Ok(()),
        };

        // Remove the reports after a failure too, so that no status waits for a follower that has ended.
        let mut withdrawals = Vec::new();
        for (_, _, reporter) in &mut members {
            withdrawals.push(reporter.withdraw());
        }
        join_all(withdrawals).await;
        ended
    }

    /// Runs several followers until `stop` is ready or a follower fails. All followers then remove their reports.
    ///
    /// Followers with the same [`Reload`] notify the same program, and so take turns, unless they form a group.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn run_all(
        followers: &[Self],
        report: &ReportOptions,
        stop: impl Future<Output = ()>,
    ) -> Result<(), FollowError> {
        // The first group that ends cancels this token too, so that the others end in good order.
        let stopping = &CancellationToken::new();
        let groups = Self::groups(followers);
        let all_turns: Vec<Turns> = groups.iter().map(|_| Turns::new()).collect();
        let acceptances = Acceptances::new();
        let mut runs = Vec::new();
        for (index, group) in groups.iter().enumerate() {
            let first_of_program = group[0].first_of_program(groups.iter().map(|other| other[0]));
            let turns = &all_turns[first_of_program.unwrap_or(index)];
            let driver = Driver::new(turns, acceptances.clone(), Until::Stopped);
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

    /// Groups the followers that switch their files together. No group is empty.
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

    /// The index of the first of `followers` that notifies this follower's program. The others use its `Turns`.
    fn first_of_program<'a>(&self, followers: impl IntoIterator<Item = &'a Self>) -> Option<usize> {
        let reload = self.options.reload.as_ref()?;
        followers.into_iter().position(|other| other.options.reload.as_ref() == Some(reload))
    }

    /// Waits until each follower's path has its key's version, and writes no report. A follower that has files
    /// of an earlier run doesn't wait for a mesh without a current value. Followers that notify the same program take
    /// turns. `on_done` gets the index and the outcome of each follower that has finished.
    ///
    /// # Errors
    /// As [`Self::run`], or a version is refused. The other followers may then lack their versions.
    pub async fn run_once(followers: &[Self], mut on_done: impl FnMut(usize, OnceOutcome)) -> Result<(), FollowError> {
        let all_turns: Vec<Turns> = followers.iter().map(|_| Turns::new()).collect();
        let runs = FuturesUnordered::new();
        for (index, follower) in followers.iter().enumerate() {
            let turns = &all_turns[follower.first_of_program(followers).unwrap_or(index)];
            runs.push(follower.run_without_report(turns).map_ok(move |outcome| (index, outcome)));
        }
        let mut results = runs.map_ok(|(index, outcome)| on_done(index, outcome));
        let ended = results.by_ref().try_collect().await;
        // After a failure, the others go on until none has a turn. Ending one in its turn would leave a version in
        // place that the program has not seen, or has refused.
        tokio::select! {
            _all_taken = join_all(all_turns.iter().map(Turns::take)) => {}
            _all_ended = results.count() => {}
        }
        ended
    }

    /// Runs this follower as a group of one, until it has its first version.
    async fn run_without_report(&self, turns: &Turns) -> Result<OnceOutcome, FollowError> {
        let until = if self.options.is_optional { Until::FirstVersionIfSet } else { Until::FirstVersion };
        let mut driver = Driver::new(turns, Acceptances::new(), until);
        let Channels { tracked, .. } = driver.add(&self.values, &self.options, &self.log).await?;
        let tracker = Tracker::new(&self.values, &self.options, &self.log, driver.began(), &tracked);
        tokio::select! {
            // Without `ReportOptions`, the tracker lacks the follower's name and token, and so watches no target.
            Err(error) = tracker.run(None) => Err(error.into()),
            ended = driver.run() => ended,
        }
    }
}
