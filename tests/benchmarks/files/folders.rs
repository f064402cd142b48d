//! Folders of large and of small files to empty followers, beside rsync.

use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use overlay_tests::objects::write_file;
use overlay_tests::wait::now;
use tempfile::TempDir;

use super::Options;
use super::pods::Pods;
use super::rsync::{self, Rsync};
use super::ssh::Ssh;
use crate::Scale;
use crate::figures::{Figures, Grouped, print_head};

const LARGE_FILES: u64 = 20;
/// Besides the followers, the original and up to three daemons hold a folder.
const OTHER_COPIES: u64 = 4;
/// Time from the deletion of one system's large copies to the start of the next system. It is the same for all.
const LARGE_PAUSE: Duration = Duration::from_secs(2);
const SMALL_PAUSE: Duration = Duration::from_millis(300);

/// A measured system.
#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Kind {
    OverlayDaemon,
    Rsync,
    RsyncSsh,
}

pub(super) fn rows(options: &Options, scale: Scale) -> Result<()> {
    println!();
    print_head(&["content", "system", &format!("ms until the last of {} has it", options.followers)]);
    let systems = Systems::start(&options.only, options.followers.into())?;
    let name = format!("{} MB in {LARGE_FILES} files", options.megabytes);
    let megabytes = options.megabytes * (u64::from(options.followers) + OTHER_COPIES);
    systems.rows(&name, Preparation { pause: LARGE_PAUSE, megabytes }, scale, |folder, version| {
        // The size decides the bytes, so no two files are the same.
        let size = |file: u64| options.megabytes * 1_000_000 / LARGE_FILES + version * LARGE_FILES + file;
        (0..LARGE_FILES).try_for_each(|file| write_file(&folder.join(file.to_string()), size(file)).map(drop))
    })?;
    for count in [options.files / 10, options.files] {
        let name = format!("{} files of 1 KiB", Grouped(count.into()));
        systems.rows(&name, Preparation { pause: SMALL_PAUSE, megabytes: 0 }, scale, |folder, version| {
            (0..count)
                .try_for_each(|file| Ok(fs::write(folder.join(file.to_string()), format!("{version:512}{file:512}"))?))
        })?;
    }
    Ok(())
}

/// What each system gets before its time begins.
#[derive(Clone, Copy)]
struct Preparation {
    /// Counts from the beginning of the turn, and so includes the writing of the original.
    pause: Duration,
    /// The memory that the copies need.
    megabytes: u64,
}

impl Preparation {
    /// A virtual machine pays for the first use of a page, and no system should pay for that. The memory is touched last,
    /// because the machine may return free pages to its host within seconds.
    fn carry_out(self, began: Instant) -> Result<()> {
        sleep(self.pause.saturating_sub(began.elapsed()));
        black_box(vec![1_u8; usize::try_from(self.megabytes * 1_000_000)?]);
        Ok(())
    }
}

enum System {
    Overlay(Box<Pods>),
    Rsync(Rsync),
    RsyncSsh(Ssh),
}

impl System {
    fn name(&self) -> &'static str {
        match self {
            Self::Overlay(_) => "overlay-daemon",
            Self::Rsync(_) => "rsync, from one server without encryption",
            Self::RsyncSsh(_) => "rsync, over open SSH connections",
        }
    }

    /// The milliseconds until the last follower has a folder. It calls `before_start` right before the time begins.
    fn copy_ms(&self, original: &Path, before_start: impl FnOnce() -> Result<()>) -> Result<f64> {
        let sources = match self {
            Self::Overlay(pods) => {
                let following = pods.follow(&format!("folder-{:x}", fastrand::u64(..)))?;
                before_start()?;
                let elapsed = following.sync_ms(original)?;
                following.delete()?;
                return Ok(elapsed);
            }
            Self::Rsync(server) => server.sources(original)?,
            Self::RsyncSsh(server) => server.rsync_sources(original),
        };
        before_start()?;
        rsync::fetch_ms(&sources, original)
    }
}

/// The running systems.
struct Systems {
    // Fields drop in this order: the processes end before their files are removed.
    systems: Vec<System>,
    /// Holds the original folders.
    root: TempDir,
}

impl Systems {
    fn start(kinds: &[Kind], followers: usize) -> Result<Self> {
        let root = tempfile::tempdir()?;
        let mut systems = Vec::new();
        for kind in kinds {
            systems.push(match kind {
                Kind::OverlayDaemon => System::Overlay(Box::new(Pods::start(followers)?)),
                Kind::Rsync => System::Rsync(Rsync::start(root.path(), followers)?),
                Kind::RsyncSsh => System::RsyncSsh(Ssh::start(followers)?),
            });
        }
        Ok(Self { systems, root })
    }

    /// Prints a row for each system. In each turn, all files are new, and the followers' folders are empty.
    fn rows(
        &self,
        name: &str,
        preparation: Preparation,
        scale: Scale,
        fill: impl Fn(&Path, u64) -> Result<()>,
    ) -> Result<()> {
        let mut times = vec![Figures::new(); self.systems.len()];
        for (version, index) in (0..).zip(scale.turns(self.systems.len())) {
            let began = now();
            let original = tempfile::tempdir_in(self.root.path())?;
            fill(original.path(), version)?;
            let time = self.systems[index].copy_ms(original.path(), || preparation.carry_out(began))?;
            times[index].push(time);
        }
        for (system, time) in self.systems.iter().zip(times) {
            println!("| {name} | {} | {time:.0} |", system.name());
        }
        Ok(())
    }
}
