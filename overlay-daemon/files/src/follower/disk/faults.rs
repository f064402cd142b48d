//! Lets a test end a follower between any two changes of the disk, or fill its volume. The faults belong to one thread.
//!
//! The simulator wraps each piece of disk work in `DiskFaults::during`. No process really ends: once the steps are used
//! up, every further change fails, which leaves the disk as a crash would. The simulator then sees `has_ended`, drops
//! the follower, and later starts a new one on the same files.

use std::cell::Cell;
use std::io;

use super::Space;

/// What happens to the next changes of the disk. None in a field turns that fault off.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskFaults {
    /// The process ends after so many more changes. Nothing that it tries afterwards has an effect.
    pub(crate) steps_left: Option<u32>,
    /// The volume has room for so many more files, folders and symlinks.
    pub(crate) room_left: Option<u32>,
}

thread_local! {
    // A thread-local needs no parameter in the disk functions, and keeps parallel tests apart.
    static FAULTS: Cell<DiskFaults> = Cell::default();
}

impl DiskFaults {
    /// Runs `work` with these faults, and subtracts its changes from the counters.
    /// Afterwards, the thread has no faults again.
    pub(crate) fn during<T>(&mut self, work: impl FnOnce() -> T) -> T {
        FAULTS.set(*self);
        let result = work();
        *self = FAULTS.take();
        result
    }

    /// Whether the simulated process has used up its steps, and so counts as crashed.
    pub(crate) fn has_ended(self) -> bool {
        self.steps_left == Some(0)
    }
}

/// Counts one change of the disk. Fails if the simulated process has ended, or the volume is full.
pub(super) fn fault_point(space: Space) -> io::Result<()> {
    let mut faults = FAULTS.get();
    if let Some(steps) = &mut faults.steps_left {
        *steps = steps.checked_sub(1).ok_or_else(|| io::Error::other("the process has ended"))?;
    }
    if let (Some(room), Space::Needed) = (&mut faults.room_left, space) {
        *room = room.checked_sub(1).ok_or(io::ErrorKind::StorageFull)?;
    }
    FAULTS.set(faults);
    Ok(())
}
