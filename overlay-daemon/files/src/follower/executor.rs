//! Performs the I/O of one follower's actions. The applier (`applier.rs`) decides their order.
//!
//! The user's reload command, `--exec`, may edit the files. Its edits are *adopted*: the store accepts the edited files
//! as intact.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use overlay_client::{ObjectName, Value, Values};

use super::action::{DiskAction, Stored};
use super::command::ShellCommand;
use super::download::download;
use super::failure::{Failure, FollowError};
use super::options::{FollowOptions, Reload};
use super::selector_state::SelectorState;
use super::signal::Signaller;
use super::store::{Listener, PathKind, Store, UNKNOWN_SIZE};
use super::turns::Turns;
use super::unpack::{too_large, unpack, write_file};
use crate::blocking::blocking;
use crate::content::{Form, content_name, short_name};
use crate::log::Log;

/// The most that an archive adds to each file: its header, its long name, and padding.
const ARCHIVE_BYTES_PER_FILE: u64 = 4_096;
/// An allowance, counted in files, for the parts of an archive that belong to no file, such as its end.
const SPARE_ARCHIVE_ENTRIES: u64 = 4;

/// Owns the store of one path, and the means to notify its program.
pub(super) struct Executor<'a> {
    values: &'a Values,
    options: &'a FollowOptions,
    listener: Listener,
    log: &'a Log,
    turns: &'a Turns,
    /// None until it is known whether the path is a file or a folder.
    kind: Option<PathKind>,
    /// None while `kind` is unknown, while a blocking thread has the store, and after reopening has failed.
    store: Option<Store>,
    signaller: Signaller,
}

impl<'a> Executor<'a> {
    /// Opens the store of the path. If the path's kind is not known yet, that is left to `open_for_first_value`.
    pub(super) async fn open(
        values: &'a Values,
        options: &'a FollowOptions,
        listener: Listener,
        log: &'a Log,
        turns: &'a Turns,
    ) -> Result<Self, FollowError> {
        let path = options.path.clone();
        let kind = blocking(move || PathKind::find(&path)).await.map_err(|error| unusable(options, &error))?;
        let mut executor =
            Self { values, options, listener, log, turns, kind, store: None, signaller: Signaller::default() };
        executor.open_store().await.map_err(|error| unusable(options, &error))?;
        Ok(executor)
    }

    /// Opens the store of a path that did not exist. The first value decides whether the path is a file or a folder.
    pub(super) async fn open_for_first_value(&mut self, value: &Value) -> Result<(), FollowError> {
        if self.kind.is_some() {
            return Ok(());
        }
        // A value of an unknown form decides nothing. `fetch` refuses it.
        self.kind = Form::of(value).ok().map(PathKind::of);
        self.open_store().await.map_err(|error| unusable(self.options, &error))
    }

    /// Opens the store, unless the path's kind is unknown. An open store is reopened if somebody has removed its
    /// folders.
    async fn open_store(&mut self) -> io::Result<()> {
        let Some(kind) = self.kind else { return Ok(()) };
        let open_store = self.store.take();
        let options = self.options.clone();
        let listener = self.listener;
        let log = self.log.clone();
        let open = move || match open_store.filter(Store::is_attached) {
            Some(store) => Ok(store),
            None => Store::open(options, kind, listener, log),
        };
        self.store = Some(blocking(open).await?);
        Ok(())
    }

    /// The state of the path. Empty while there is no store.
    pub(super) fn stored(&self) -> Stored {
        self.store.as_ref().map(Store::stored).unwrap_or_default()
    }

    /// Saves the selector's state, if it has changed. After a failure, the next call tries again.
    pub(super) async fn save_selector_state(&mut self, selector_state: SelectorState) {
        if self.stored().selector_state != selector_state {
            let _ = self.lend_store(move |store| store.save_selector_state(selector_state)).await;
        }
    }

    /// Runs `work` with the store on a blocking thread. The store holds a lock on the path, so the path stays locked
    /// until the work has ended, even if the future is dropped. Fails with `NotFound` if there is no store.
    async fn lend_store<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> io::Result<T> {
        let mut store = self.store.take().ok_or(io::ErrorKind::NotFound)?;
        match blocking(move || io::Result::Ok((work(&mut store), store))).await {
            Ok((result, store)) => {
                self.store = Some(store);
                Ok(result)
            }
            // The work has panicked, and the store is gone with it. Its state is on the disk.
            Err(panicked) => self.open_store().await.and(Err(panicked)),
        }
    }

    /// Runs an action on the store.
    ///
    /// For an inspection, `value` is the mesh's value of the wanted write.
    pub(super) async fn carry_out(&mut self, action: DiskAction, value: Option<&Value>) -> Result<(), Failure> {
        // Compare `newest` before the inspection replaces it.
        let is_new_write = match action {
            DiskAction::Inspect(Some(wanted)) => self.stored().newest != Some(wanted.key_version),
            _ => false,
        };
        // Another follower's `--exec` may have edited our files. Adopt those edits before they count as damage.
        if let (DiskAction::Inspect(_) | DiskAction::Install(_), Some(run)) = (action, self.turns.last_run()) {
            // A change counts as the command's edit if the file was modified during its run. A deleted file has no
            // `time`, and remains damage.
            self.lend_store(move |store| store.adopt_edits(|time| time.is_some_and(|time| run.covers(time)))).await?;
        }
        self.lend_store(move |store| store.carry_out(action)).await??;
        // A single file's hash does not cover its executable bit, so a change of only that bit causes no download. If a
        // new write has the hash of the installed file, apply its mode here.
        if is_new_write
            && let Some(value) = value
            && let Ok(Form::File(mode)) = Form::of(value)
            && self.stored().in_place.is_some_and(|in_place| in_place.content == content_name(value))
        {
            self.lend_store(move |store| store.update_modes(Some(mode))).await?;
        }
        Ok(())
    }

    /// Downloads a value into the staging folder, and runs the user's check.
    pub(super) async fn fetch(&mut self, value: &Value) -> Result<(), Failure> {
        let form = Form::of(value).map_err(Failure::Refused)?;
        self.require_fit(value, form)?;
        self.open_store().await?;
        let staging = match self.stage(value, form).await {
            Err(failure) if failure.is_lack_of_space() => {
                self.lend_store(Store::drop_previous).await??;
                self.stage(value, form).await?
            }
            staged => staged?,
        };
        self.check(&staging, content_name(value)).await
    }

    /// Like [`Self::fetch`], for a version that the kubelet's volume has.
    pub(super) async fn copy_from_kubelet(&mut self, content: ObjectName) -> Result<(), Failure> {
        let volume = self.options.own_volume.clone().ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        self.open_store().await?;
        // The size needs no check, because a ConfigMap has at most 1 MiB.
        let staging = self.lend_store(|store| store.begin_staging(UNKNOWN_SIZE)).await??;
        let limits = self.options.limits;
        let folder = staging.clone();
        blocking(move || volume.copy(content, &folder, limits)).await?;
        self.finish_staging(&staging).await?;
        self.log.info(format!("{} of {} comes from the kubelet's volume", short_name(content), self.options.key));
        self.check(&staging, content).await
    }

    fn is_file(&self) -> bool {
        self.kind == Some(PathKind::File)
    }

    /// Refuses a value before its download if it is too large, or if it is a folder and the path is a file.
    fn require_fit(&self, value: &Value, form: Form) -> Result<(), Failure> {
        let limits = self.options.limits;
        let overhead = match form {
            Form::File(_) => 0,
            Form::Folder if self.is_file() => {
                let path = self.options.path.display();
                return Err(Failure::Refused(format!("it is a folder, and {path} is a file: follow into a folder")));
            }
            Form::Folder => limits.files.saturating_add(SPARE_ARCHIVE_ENTRIES).saturating_mul(ARCHIVE_BYTES_PER_FILE),
        };
        if value.size() > limits.bytes.saturating_add(overhead) { Err(too_large(limits)) } else { Ok(()) }
    }

    /// The path in the staging folder for a value that is a single file. If the followed path is a file, the staged
    /// file gets its name. In a followed folder, the file is named after the last segment of the key.
    fn file_path(&self, staging: &Path) -> Result<PathBuf, Failure> {
        if self.is_file() {
            return Ok(staging.join(self.options.path.file_name().unwrap_or_default()));
        }
        let name = self.options.key.as_str().rsplit('/').next().unwrap_or_default();
        // `..` leads out of the folder. Other names that begin with `..` are reserved, like the symlink `..data`.
        if name.is_empty() || name == "." || name.starts_with("..") {
            return Err(Failure::Refused("it is a file, and the end of its key is no name: follow into a file".into()));
        }
        Ok(staging.join(name))
    }

    /// Downloads a value into a new staging folder, and returns that folder.
    async fn stage(&mut self, value: &Value, form: Form) -> Result<PathBuf, Failure> {
        let size = value.size();
        let staging = self.lend_store(move |store| store.begin_staging(size)).await??;
        let limits = self.options.limits;
        let path = if form == Form::Folder { staging.clone() } else { self.file_path(&staging)? };
        let write = move |content| match form {
            Form::Folder => unpack(content, &path, limits),
            Form::File(mode) => write_file(content, &path, mode),
        };
        download(self.values, value, write).await?;
        self.finish_staging(&staging).await?;
        Ok(staging)
    }

    /// Gives the staged files the names and permissions that the program will see.
    async fn finish_staging(&mut self, staging: &Path) -> Result<(), Failure> {
        // A version is the whole ConfigMap, but the pod's volume may select and rename keys with `items`.
        if let Some(volume) = self.options.own_volume.clone() {
            let folder = staging.to_owned();
            blocking(move || volume.project(&folder)).await?;
        }
        Ok(self.lend_store(Store::finish_staging).await??)
    }

    /// Prepares the user's `--check` or `--exec` for the version `content`. `label` names the command in messages.
    fn command<'b>(&self, label: &'static str, script: &'b str, content: ObjectName) -> ShellCommand<'b> {
        let environment = vec![
            ("OVERLAY_KEY", OsString::from(self.options.key.as_str())),
            ("OVERLAY_PATH", self.options.path.clone().into()),
            ("OVERLAY_CONTENT", content.to_string().into()),
        ];
        ShellCommand { label, script, environment, time_limit: self.options.reload_timeout }
    }

    /// Runs the user's `--check` on the staged version. The command finds the staged file or folder in
    /// `$OVERLAY_CANDIDATE`.
    async fn check(&self, staging: &Path, content: ObjectName) -> Result<(), Failure> {
        let Some(script) = &self.options.check else { return Ok(()) };
        let checked = if self.is_file() { self.file_path(staging)? } else { staging.to_owned() };
        let mut command = self.command("the check", script, content);
        command.environment.push(("OVERLAY_CANDIDATE", checked.into()));
        match command.run().await {
            // Remove the staging folder from the message. The user knows the files only by their own names.
            Err(Failure::Refused(reason)) => {
                let name = self.options.path.file_name().unwrap_or_default().to_string_lossy();
                let reason = reason.replace(&format!("{}/", staging.display()), "");
                Err(Failure::Refused(reason.replace(&*staging.to_string_lossy(), &name)))
            }
            checked => checked,
        }
    }

    /// Notifies the program of the version that is in place.
    pub(super) async fn notify(&mut self, content: ObjectName) -> Result<(), Failure> {
        match &self.options.reload {
            None => Ok(()),
            Some(Reload::Notify(url)) => url.post(self.options.reload_timeout).await,
            Some(Reload::Signal(signal)) => self.signaller.notify(signal, content).await,
            Some(Reload::Exec(script)) => {
                let answer = self.turns.run(self.command("the command", script, content).run()).await;
                // The command may edit the files. Undoing its edits would only cause another reload.
                self.lend_store(|store| store.adopt_edits(|_| true)).await?;
                answer
            }
        }
    }
}

fn unusable(options: &FollowOptions, error: &io::Error) -> FollowError {
    FollowError::Path(format!("cannot follow into {}: {error}", options.path.display()))
}
