//! Notices when the kubelet changes its volumes.

use std::path::PathBuf;

use crate::blocking::blocking;
use crate::follower::kubelet::KubeletVolumes;
use crate::follower::own_volume::OwnVolume;
use crate::log::{LastWarning, Log};
use crate::source::SyncError;

pub(super) struct VolumePoll<'a> {
    /// None if the follower has no kubelet's volume.
    volume: Option<&'a OwnVolume>,
    log: &'a Log,
    /// The folders to which the kubelet's `..data` symlinks pointed at the last read.
    data_folders: Vec<PathBuf>,
    warning: LastWarning,
}

impl<'a> VolumePoll<'a> {
    pub(super) fn new(volume: Option<&'a OwnVolume>, log: &'a Log) -> Self {
        Self { volume, log, data_folders: Vec::new(), warning: LastWarning::default() }
    }

    /// Hashes the volumes if the kubelet has switched any of them since the last read. A failure is logged.
    pub(super) async fn read_if_switched(&mut self) -> Option<KubeletVolumes> {
        let volume = self.volume?.clone();
        let known_folders = self.data_folders.clone();
        let read = blocking(move || {
            let folders = volume.data_folders()?;
            if folders == known_folders { Ok(None) } else { Ok(Some((folders, volume.read()?))) }
        });
        match read.await {
            Ok(Some((folders, volumes))) => {
                self.data_folders = folders;
                self.warning.clear();
                Some(volumes)
            }
            // A volume that has changed during the read is read again at the next poll.
            Ok(None) | Err(SyncError::Changed(_)) => None,
            Err(error) => {
                self.warning.raise(self.log, format!("the kubelet's volume is unusable: {error}"));
                None
            }
        }
    }
}
