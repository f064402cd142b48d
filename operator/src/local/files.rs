//! Runs the jobs for ConfigMaps and files, and follows edits of them.

use std::convert::Infallible;
use std::fs;

use overlay_files::follower::has_version;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::file_jobs::{FollowerJob, Job, JobNotice};

/// The jobs of a run. Dropping it ends them.
pub(super) struct Files {
    slots: Vec<Slot>,
    notices: mpsc::Sender<JobNotice>,
}

struct Slot {
    job: Job,
    /// Empty until the job has started.
    task: JoinSet<Infallible>,
    has_tried: watch::Sender<bool>,
}

impl Files {
    pub(super) fn new(notices: mpsc::Sender<JobNotice>) -> Self {
        Self { slots: Vec::new(), notices }
    }

    /// Makes these the jobs. Those that are the same as before go on.
    pub(super) fn handle_jobs(&mut self, jobs: Vec<Job>) {
        let mut earlier = std::mem::take(&mut self.slots);
        for job in jobs {
            let slot = match earlier.iter().position(|slot| slot.job == job) {
                Some(index) => earlier.swap_remove(index),
                None => Slot { job, task: JoinSet::new(), has_tried: watch::Sender::new(false) },
            };
            self.slots.push(slot);
        }
        for Slot { job, task, .. } in earlier {
            drop(task);
            if let Job::Follower(ended) = job
                && !self
                    .followers()
                    .any(|follower| follower.folder == ended.folder && follower.file.key == ended.file.key)
            {
                // Nobody keeps these files current any more. If they can't be removed now, they go at the end of the run.
                fs::remove_dir_all(&ended.folder).ok();
            }
        }
    }

    /// Starts the jobs that wait. Followers come after the sources, so that they don't warn of keys that are about to be set.
    pub(super) fn start_due(&mut self) {
        let is_writing = |slot: &Slot| matches!(slot.job, Job::Source(_)) && !*slot.has_tried.borrow();
        let may_follow = !self.slots.iter().any(is_writing);
        for slot in self.slots.iter_mut().filter(|slot| slot.task.is_empty()) {
            if may_follow || matches!(slot.job, Job::Source(_)) {
                slot.task.spawn(slot.job.clone().run(self.notices.clone(), slot.has_tried.clone()));
            }
        }
    }

    /// What an application would have to wait for. A key that no ConfigMap has is not awaited: the user may be about to set it.
    pub(super) fn awaited(&self) -> Option<String> {
        let sources = || {
            self.slots.iter().filter_map(|slot| match &slot.job {
                Job::Source(source) => Some((source, *slot.has_tried.borrow())),
                Job::Follower(_) => None,
            })
        };
        if sources().any(|(_, has_tried)| !has_tried) {
            return Some("the ConfigMaps are not written yet".to_owned());
        }
        let is_supplied = |follower: &FollowerJob| sources().any(|(source, _)| source.supplies(follower));
        let mut needed = self.followers().filter(|follower| !follower.file.optional && is_supplied(follower));
        let missing = needed.find(|follower| !has_version(&follower.folder).unwrap_or(false))?;
        Some(format!("{} does not have the files of {} yet", missing.application, missing.file.key))
    }

    fn followers(&self) -> impl Iterator<Item = &FollowerJob> {
        self.slots.iter().filter_map(|slot| match &slot.job {
            Job::Follower(follower) => Some(follower),
            Job::Source(_) => None,
        })
    }

    /// Ends all jobs, and leaves their files.
    pub(super) fn stop(&mut self) {
        self.slots.clear();
    }
}
