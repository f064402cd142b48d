//! Writes the daemons' configuration files. A running daemon gets only the settings that it can apply, and the others
//! when it restarts. Otherwise it would warn of a restart that is about to happen anyway.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use overlay_protocol::config::{DaemonConfig, DaemonFiles, NEWEST_FILE_SUFFIX, parse_daemon};

use super::plan::Daemon;
use super::runtime_dir::{RuntimeDirError, remove_if_present, replace_private};

/// The state of a daemon's configuration since its last start.
struct StartedDaemon {
    /// The configuration that the daemon started with.
    config: DaemonConfig,
    /// Whether the daemon's file lacks new settings that need a restart.
    is_file_outdated: bool,
}

/// The daemons that have been started, by their directories.
#[derive(Default)]
pub(super) struct ConfigFiles(BTreeMap<PathBuf, StartedDaemon>);

impl ConfigFiles {
    /// Writes the configuration and the peers of all daemons. Their directories must exist.
    pub(super) fn write(&mut self, daemons: &[Daemon]) -> Result<(), RuntimeDirError> {
        self.0.retain(|directory, _| daemons.iter().any(|daemon| daemon.directory == *directory));
        for daemon in daemons {
            let text = match self.0.get_mut(&daemon.directory) {
                Some(started) => {
                    let live = with_live_settings(&started.config, &daemon.config);
                    started.is_file_outdated = live.as_ref() != Some(&daemon.config);
                    live
                }
                None => Some(daemon.config.clone()),
            };
            if let Some(text) = text {
                write_config(&daemon.config_file, &text)?;
            }
            replace_private(&daemon.peers_file, &daemon.peers)?;
        }
        Ok(())
    }

    /// Gives a daemon all its settings. Call it before each start.
    pub(super) fn handle_start(&mut self, daemon: &Daemon) -> Result<(), RuntimeDirError> {
        if self.0.get(&daemon.directory).is_some_and(|started| started.is_file_outdated) {
            write_config(&daemon.config_file, &daemon.config)?;
        }
        if let Ok(config) = parse_daemon(&daemon.config) {
            self.0.insert(daemon.directory.clone(), StartedDaemon { config, is_file_outdated: false });
        }
        Ok(())
    }
}

/// Writes `overlay.toml`, and beside it the file with the settings that a daemon of 0.12 would refuse.
fn write_config(path: &Path, text: &str) -> Result<(), RuntimeDirError> {
    // An invalid text is written as it is, so that the daemon names its fault.
    let files = parse_daemon(text).ok().and_then(|config| config.to_files().ok());
    let DaemonFiles { common, newest } = files.unwrap_or_else(|| DaemonFiles { common: text.to_owned(), newest: None });
    let mut newest_path = path.as_os_str().to_owned();
    newest_path.push(NEWEST_FILE_SUFFIX);
    // In this order, a running daemon never reads an outdated or incomplete configuration.
    match newest {
        Some(newest) => {
            replace_private(newest_path.as_ref(), &newest)?;
            replace_private(path, &common)
        }
        None => {
            replace_private(path, &common)?;
            remove_if_present(newest_path.as_ref())
        }
    }
}

/// Returns the `running` configuration as TOML, with those settings of `new` that need no restart. None if that mixture
/// is invalid, in which case the file stays as it is.
fn with_live_settings(running: &DaemonConfig, new: &str) -> Option<String> {
    let text = running.with_live_settings(&parse_daemon(new).ok()?).to_toml().ok()?;
    parse_daemon(&text).is_ok().then_some(text)
}
