//! A `sync --watch` whose requests take a tick each, and wait while it is cut off.

use std::future::{pending, poll_fn};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_client::{ValueError, Version};

use super::content::Content;
use super::mesh::Mesh;
use crate::content::Revision;
use crate::source::attempts::{self, Destination};
use crate::source::{Input, Snapshot, SyncError};

/// What a source can reach.
#[derive(Clone, Default)]
pub(super) struct Surroundings {
    pub(super) mesh: Arc<Mutex<Mesh>>,
    /// All contents that the input has had, in order.
    pub(super) edits: Arc<Mutex<Vec<Content>>>,
}

/// A sync that has ended.
pub(super) struct Synced {
    pub(super) began: Duration,
    pub(super) has_won: bool,
}

#[derive(Default)]
pub(super) struct Source {
    pub(super) is_due: bool,
    pub(super) cut_until: Duration,
    sync: Option<BoxFuture<'static, Synced>>,
}

fn snapshot(content: Content) -> Snapshot {
    Snapshot::of_files([("main".to_owned(), content.text().into())]).unwrap()
}

async fn next_tick() {
    let mut has_waited = false;
    poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl Input for Surroundings {
    async fn read(&mut self) -> Result<Snapshot, SyncError> {
        Ok(snapshot(*self.edits.lock().unwrap().last().unwrap()))
    }

    async fn changed(&mut self) {
        pending().await
    }
}

impl Destination for Surroundings {
    type Version = Version;
    type Written = bool;

    async fn take_version(&self) -> Result<Version, ValueError> {
        next_tick().await;
        Ok(self.mesh.lock().unwrap().take_version())
    }

    async fn write(&self, read: Snapshot, version: Version) -> Result<bool, SyncError> {
        next_tick().await;
        let content = *self.edits.lock().unwrap().iter().find(|content| snapshot(**content) == read).unwrap();
        let mut mesh = self.mesh.lock().unwrap();
        Ok(mesh.write(Revision::new(version, content.name())))
    }
}

impl Source {
    pub(super) fn restart(&mut self) {
        self.sync = None;
        self.is_due = true;
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.sync.is_some()
    }

    pub(super) fn tick(&mut self, surroundings: &Surroundings, now: Duration) -> Option<Synced> {
        if self.sync.is_none() && self.is_due {
            self.is_due = false;
            let keys = surroundings.clone();
            let sync = async move { attempts::sync(&keys, &mut keys.clone()).await.unwrap() };
            self.sync = Some(sync.map(move |has_won| Synced { began: now, has_won }).boxed());
        } else if now < self.cut_until {
            return None;
        }
        let synced = self.sync.as_mut()?.now_or_never()?;
        self.sync = None;
        Some(synced)
    }
}
