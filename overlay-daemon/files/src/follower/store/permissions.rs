//! Decides the mode, owner and group of a followed file.
//!
//! A value says only whether a file is executable. If the user has made `secrets.yml` private with `chmod 600`, the
//! next version must not make it public. So a file keeps the permissions of the file that it replaces, unless `--mode`
//! or the pod's own volume chooses a mode.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::content::Mode;
use crate::follower::disk;
use crate::follower::options::FollowOptions;

const READ_BITS: u32 = 0o444;
const EXECUTE_BITS: u32 = 0o111;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Permissions {
    pub(super) mode: u32,
    pub(super) user: u32,
    pub(super) group: u32,
}

impl Permissions {
    pub(super) fn of(file: &Metadata) -> Self {
        Self { mode: file.mode() & 0o777, user: file.uid(), group: file.gid() }
    }

    /// Applies the user's `chosen` mode and the source file's executable bit to these permissions.
    pub(super) fn for_file(self, source_mode: Mode, chosen: Option<u32>) -> Self {
        let mode = chosen.unwrap_or(self.mode);
        let mode = match (source_mode, Mode::of_bits(mode)) {
            // Whoever may read an executable may run it. The shift turns each read bit into its execute bit.
            (Mode::Executable, Mode::Plain) => mode | (mode & READ_BITS) >> 2,
            // The source file is not executable, so drop the bits of the replaced file. Bits that the user chose stay.
            (Mode::Plain, Mode::Executable) if chosen.is_none() => mode & !EXECUTE_BITS,
            // The two agree already, or the user has chosen an executable mode.
            _ => mode,
        };
        Self { mode, ..self }
    }

    /// Sets these permissions on a file as far as this process may. Returns the file's resulting permissions.
    ///
    /// An unprivileged process may be unable to change the group or the owner, so that is no error. The caller can
    /// compare the result with `self`, and warn. A failure to set the mode is an error.
    pub(super) fn give_to(self, path: &Path) -> io::Result<Self> {
        let mut given = Self::of(&fs::metadata(path)?);
        if given.mode != self.mode {
            disk::set_mode(path, self.mode)?;
            given.mode = self.mode;
        }
        if given.group != self.group && lchown(path, None, Some(self.group)).is_ok() {
            given.group = self.group;
        }
        if given.user != self.user && lchown(path, Some(self.user), None).is_ok() {
            given.user = self.user;
        }
        Ok(given)
    }
}

/// The group that a file gets if it is created in this folder, as in a pod with `fsGroup`.
/// None unless the folder has the setgid bit.
pub(super) fn inherited_group(folder: &Path) -> Option<u32> {
    fs::metadata(folder).ok().filter(|folder| folder.mode() & disk::SET_GROUP_ID != 0).map(|folder| folder.gid())
}

/// The mode that `--mode` or the pod's volume asks for, for the file at this relative path. None if there is neither.
/// `group` is the `inherited_group` of the file's folder.
///
/// A volume's mode gains read bits: the follower must read its own files, and with `fsGroup` the kubelet lets the
/// `group` read them too.
pub(super) fn chosen_mode(options: &FollowOptions, path: &Path, group: Option<u32>) -> Option<u32> {
    let readers = if group.is_some() { 0o440 } else { 0o400 };
    options.mode.or_else(|| Some(options.own_volume.as_ref()?.mode(path) | readers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_decides_only_whether_a_file_is_executable() {
        for (present, source_mode, chosen, expected) in [
            (0o600, Mode::Plain, None, 0o600),
            (0o640, Mode::Executable, None, 0o750),
            (0o744, Mode::Executable, None, 0o744),
            (0o750, Mode::Plain, None, 0o640),
            (0o644, Mode::Executable, Some(0o440), 0o550),
            (0o600, Mode::Plain, Some(0o755), 0o755),
        ] {
            let permissions = Permissions { mode: present, user: 1, group: 2 };
            assert_eq!(permissions.for_file(source_mode, chosen), Permissions { mode: expected, ..permissions });
        }
    }
}
