//! Prepares the staging folder, in which a new version waits until it is installed.

use std::io;
use std::path::PathBuf;

use super::staging::StagingFolder;
use super::{PathKind, Store};
use crate::content::Mode;
use crate::follower::disk;

impl Store {
    /// Returns an empty folder for the files of a value of `size` bytes. Fails if the disk lacks the space.
    pub(crate) fn begin_staging(&mut self, size: u64) -> io::Result<PathBuf> {
        self.tidy();
        // The state folder is inside the view if it can't be beside it, as when the view is a volume of its own. The
        // program could then load staged files that the check is about to refuse, so try to stage in `$TMPDIR`.
        let would_be_seen = self.options.check.is_some() && self.state.path().starts_with(&self.view);
        let staging = if would_be_seen && let Ok(temporary) = StagingFolder::create_temporary(&self.options.path, size)
        {
            temporary
        } else {
            StagingFolder::create(&self.state, size)?
        };
        Ok(self.staging.insert(staging).folder())
    }

    /// Makes the staged files look as they will in the view, so that the check sees what the program will see.
    pub(crate) fn finish_staging(&mut self) -> io::Result<()> {
        let staging = self.staging.as_ref().ok_or(io::ErrorKind::NotFound)?;
        staging.set_permissions(&self.view, &self.present.inventory, &self.options, &self.log)?;
        // A single file may refer to files beside it, as `nginx.conf` includes `mime.types`. The check needs symlinks
        // to those beside the staged file.
        if self.kind == PathKind::File && self.options.check.is_some() {
            staging.symlink_neighbours(&self.view)?;
        }
        // The staging folder was private until the files had their permissions. Open it now if it is in the state
        // folder, whose ancestors protect it as they protect the view. A folder in `$TMPDIR` stays private.
        if staging.root.starts_with(self.state.path()) {
            disk::set_mode(&staging.root, Mode::Executable.bits())?;
        }
        Ok(())
    }
}
