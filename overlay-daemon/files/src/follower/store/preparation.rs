//! Prepares the *staging folder*, in which a new version waits until it is installed.
//!
//! A *follower* writes each version of a key's value to a file or folder, `options.path`. Its `Store` does the work on
//! the disk. The *view* is the folder that the user's program reads: that path, or its parent if the path is a single
//! file. The *state folder*, `self.state`, has the follower's own files, and normally the staging folder too.
//!
//! The *check* is the user's `--check` command, such as `nginx -t`. It may refuse the staged version before the program
//! sees it.
//!
//! For each version, `executor.rs` calls `begin_staging`, writes the files into the returned folder, calls
//! `finish_staging`, and then runs the check.

use std::io;
use std::path::PathBuf;

use super::staging::StagingFolder;
use super::{PathKind, Store};
use crate::content::Mode;
use crate::follower::disk;

impl Store {
    /// Returns an empty folder for the files of a value of `size` bytes. Fails if the disk lacks the space.
    pub(crate) fn begin_staging(&mut self, size: u64) -> io::Result<PathBuf> {
        // Remove the previous staging folder, and the old versions that are no longer needed.
        self.tidy();
        // The state folder is inside the view if it can't be beside it, as when the view is a volume of its own. The
        // program could then load staged files that the check is about to refuse, so try to stage in `$TMPDIR`.
        // That fails if the value is too large for `$TMPDIR`, for example. The state folder is then used after all.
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
        // Each staged file gets the permissions of the file that it replaces. `present.inventory` lists the files of
        // the installed version, and so still has the permissions of a file that somebody has deleted from the view.
        staging.set_permissions(&self.view, &self.present.inventory, &self.options, &self.log)?;
        // A single file may refer to files beside it, as `nginx.conf` includes `mime.types`. The check needs symlinks to
        // those beside the staged file.
        if self.kind == PathKind::File && self.options.check.is_some() {
            staging.symlink_neighbours(&self.view)?;
        }
        // The staging folder was private until the files had their permissions. Open it now if it is in the state
        // folder, whose ancestors protect it as they protect the view. A folder in `$TMPDIR` stays private.
        // `root` is the parent of the folder with the staged files, and `Mode::Executable` is 0755.
        if staging.root.starts_with(self.state.path()) {
            disk::set_mode(&staging.root, Mode::Executable.bits())?;
        }
        Ok(())
    }
}
