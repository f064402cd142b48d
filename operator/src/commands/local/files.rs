//! Starts and stops the jobs of `file_jobs` as the manifests change.
//!
//! A job never changes. For example, an edit of a ConfigMap stops its source and starts a new source, while the
//! followers go on.
//!
//! A follower starts only after all sources have tried to write, so that it doesn't warn of keys that are about to be
//! set. It also waits until the replaced jobs have ended, since they may still write to its folders.

use std::fs;
use std::path::Path;

use overlay_files::follower::has_version;
use overlay_transport::system::restart;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::file_jobs::{Folder, FollowerJob, Job, JobNotice};

/// The jobs of a run. Dropping this aborts them.
pub(super) struct Files {
    slots: Vec<Slot>,
    /// The jobs that an edit has replaced, until they have ended. No follower starts meanwhile.
    stopping: Vec<Slot>,
    notices: mpsc::Sender<JobNotice>,
}

/// A job and its task.
struct Slot {
    job: Job,
    /// Has at most one task, and is empty until the job has started.
    task: JoinSet<()>,
    stop: CancellationToken,
    /// Whether a source has made its first attempt to write, with or without success.
    has_tried: watch::Sender<bool>,
}

impl Files {
    pub(super) fn new(notices: mpsc::Sender<JobNotice>) -> Self {
        Self { slots: Vec::new(), stopping: Vec::new(), notices }
    }

    /// Replaces the list of jobs. Unchanged jobs go on, removed jobs are stopped, and new jobs wait for
    /// [`Self::start_due`].
    pub(super) fn handle_jobs(&mut self, jobs: Vec<Job>) {
        let mut earlier = std::mem::take(&mut self.slots);
        for job in jobs {
            let slot = match earlier.iter().position(|slot| slot.job == job) {
                Some(index) => earlier.swap_remove(index),
                None => Slot {
                    job,
                    task: JoinSet::new(),
                    stop: CancellationToken::new(),
                    has_tried: watch::Sender::new(false),
                },
            };
            self.slots.push(slot);
        }
        for slot in earlier {
            slot.stop.cancel();
            self.stopping.push(slot);
        }
        self.remove_ended();
    }

    /// Forgets the stopped jobs that have ended, and deletes their folders unless a current job follows the same key
    /// there.
    fn remove_ended(&mut self) {
        for slot in &mut self.stopping {
            slot.task.try_join_next();
        }
        let ended: Vec<Job> = self.stopping.extract_if(.., |slot| slot.task.is_empty()).map(|slot| slot.job).collect();
        for folder in ended.iter().filter_map(Job::follower).flat_map(|follower| &follower.folders) {
            let mut followed = self.followers().flat_map(|follower| &follower.folders);
            if !followed.any(|other| other.path == folder.path && other.file.key == folder.file.key) {
                // Nobody keeps these files current any more. If they can't be removed now, they go at the end of the run.
                fs::remove_dir_all(&folder.path).ok();
            }
        }
    }

    /// Aborts the sources that write through this socket, because their daemon restarts. [`Self::start_due`] starts
    /// them again.
    pub(super) fn suspend_sources(&mut self, socket: &Path) {
        for slot in &mut self.slots {
            if slot.job.source().is_some_and(|source| source.socket == socket) {
                // Dropping the old set aborts the task.
                slot.task = JoinSet::new();
                slot.has_tried.send_replace(false);
            }
        }
    }

    /// Starts the sources that don't run yet, and the followers once they may start.
    pub(super) fn start_due(&mut self) {
        self.remove_ended();
        let may_follow = !self.is_writing() && self.stopping.is_empty();
        for slot in self.slots.iter_mut().filter(|slot| slot.task.is_empty()) {
            if may_follow || slot.job.source().is_some() {
                let job = slot.job.clone();
                let notices = self.notices.clone();
                let has_tried = slot.has_tried.clone();
                let stop = slot.stop.clone();
                let start = move || job.clone().run(notices.clone(), has_tried.clone(), stop.clone());
                slot.task.spawn(restart::after_panics(start));
            }
        }
    }

    /// Returns why an application can't start yet, or None if its files are there.
    pub(super) fn awaited(&self) -> Option<String> {
        if self.is_writing() {
            return Some("the ConfigMaps are not written yet".to_owned());
        }
        if !self.stopping.is_empty() {
            return Some("the files from before the edit are still followed".to_owned());
        }
        for follower in self.followers() {
            for Folder { file, path, is_awaited } in &follower.folders {
                if *is_awaited && !has_version(path).unwrap_or(false) {
                    return Some(format!("{} does not have the files of {} yet", follower.application, file.key));
                }
            }
        }
        None
    }

    fn is_writing(&self) -> bool {
        self.slots.iter().any(|slot| slot.job.source().is_some() && !*slot.has_tried.borrow())
    }

    fn followers(&self) -> impl Iterator<Item = &FollowerJob> {
        self.slots.iter().filter_map(|slot| slot.job.follower())
    }

    /// Ends all jobs, and leaves their files.
    pub(super) fn stop(&mut self) {
        self.slots.clear();
        self.stopping.clear();
    }
}
