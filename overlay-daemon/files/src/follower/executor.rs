//! Does the work of the actions: it downloads, runs the user's commands, and uses the store on a thread that may block.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use overlay_client::{ObjectName, Value, Values};

use super::action::{DiskAction, Origin, Stored};
use super::command::ShellCommand;
use super::download::download;
use super::failure::{Failure, FollowError};
use super::options::{FollowOptions, Reload};
use super::signal::Signaller;
use super::store::{Listener, PathKind, Store};
use super::turns::Turns;
use super::unpack::{too_large, unpack, write_file};
use crate::blocking::blocking;
use crate::content::{Form, content_name, short_name};
use crate::log::Log;

/// The most that an archive adds to each file: its header, its long name, and padding.
const ARCHIVE_BYTES_PER_FILE: u64 = 4_096;

/// The path of a follower.
pub(super) struct Volume<'a> {
    values: &'a Values,
    options: &'a FollowOptions,
    listener: Listener,
    log: &'a Log,
    turns: &'a Turns,
    /// None until it is known whether the path is a file or a folder.
    kind: Option<PathKind>,
    store: Option<Store>,
    signaller: Signaller,
}

impl<'a> Volume<'a> {
    pub(super) async fn open(
        values: &'a Values,
        options: &'a FollowOptions,
        listener: Listener,
        log: &'a Log,
        turns: &'a Turns,
    ) -> Result<Self, FollowError> {
        let path = options.path.clone();
        let kind = blocking(move || PathKind::find(&path)).await.map_err(|error| unusable(options, &error))?;
        let mut volume =
            Self { values, options, listener, log, turns, kind, store: None, signaller: Signaller::default() };
        volume.open_store().await.map_err(|error| unusable(options, &error))?;
        Ok(volume)
    }

    /// Lets the first value decide what a path becomes that does not exist.
    pub(super) async fn choose_kind(&mut self, value: &Value) -> Result<(), FollowError> {
        if self.kind.is_some() {
            return Ok(());
        }
        self.kind = Form::of(value).ok().map(PathKind::of);
        self.open_store().await.map_err(|error| unusable(self.options, &error))
    }

    /// Opens the store, also anew if somebody has removed its folders.
    async fn open_store(&mut self) -> io::Result<()> {
        let Some(kind) = self.kind else { return Ok(()) };
        let present = self.store.take();
        let options = self.options.clone();
        let listener = self.listener;
        let log = self.log.clone();
        let open = move || match present.filter(Store::is_attached) {
            Some(store) => Ok(store),
            None => Store::open(options, kind, listener, log),
        };
        self.store = Some(blocking(open).await?);
        Ok(())
    }

    pub(super) fn stored(&self) -> Stored {
        self.store.as_ref().map(Store::stored).unwrap_or_default()
    }

    /// If this fails, the next call tries again.
    pub(super) async fn remember(&mut self, origin: Origin) {
        if self.stored().origin != origin {
            let _ = self.lend_store(move |store| store.remember(origin)).await;
        }
    }

    /// Lends the store to a thread. The path stays locked until the work has ended, even if the future is dropped.
    async fn lend_store<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Store) -> T + Send + 'static,
    ) -> io::Result<T> {
        let mut store = self.store.take().ok_or(io::ErrorKind::NotFound)?;
        let (result, store) = blocking(move || io::Result::Ok((work(&mut store), store))).await?;
        self.store = Some(store);
        Ok(result)
    }

    /// `value` is the one that the watch shows.
    pub(super) async fn carry_out(&mut self, action: DiskAction, value: Option<&Value>) -> Result<(), Failure> {
        let is_new_version = match action {
            DiskAction::Inspect(Some(wanted)) => self.stored().newest != Some(wanted.version),
            _ => false,
        };
        if let (DiskAction::Inspect(_) | DiskAction::Install(_), Some(run)) = (action, self.turns.last_run()) {
            self.lend_store(move |store| store.adopt_edits(|time| time.is_some_and(|time| run.covers(time)))).await?;
        }
        self.lend_store(move |store| store.carry_out(action)).await??;
        // A file's executable bit is no part of its content, so a change of that alone causes no download.
        if let Some(value) = value.filter(|_| is_new_version)
            && let Ok(Form::File(mode)) = Form::of(value)
            && self.stored().in_place.is_some_and(|in_place| in_place.content == content_name(value))
        {
            self.lend_store(move |store| store.update_modes(Some(mode))).await?;
        }
        Ok(())
    }

    /// Downloads a value as the staging, and checks it.
    pub(super) async fn fetch(&mut self, value: &Value) -> Result<(), Failure> {
        let form = Form::of(value).map_err(Failure::Refused)?;
        self.admit(value, form)?;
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

    /// Does the same with the kubelet's volume, which has this content.
    pub(super) async fn copy_from_kubelet(&mut self, content: ObjectName) -> Result<(), Failure> {
        let volume = self.options.own_volume.clone().ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        self.open_store().await?;
        let staging = self.lend_store(|store| store.begin_staging(0)).await??;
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

    /// Refuses what needs no download to be refused.
    fn admit(&self, value: &Value, form: Form) -> Result<(), Failure> {
        let limits = self.options.limits;
        let overhead = match form {
            Form::File(_) => 0,
            Form::Folder if self.is_file() => {
                let path = self.options.path.display();
                return Err(Failure::Refused(format!("it is a folder, and {path} is a file: follow into a folder")));
            }
            Form::Folder => limits.files.saturating_add(4).saturating_mul(ARCHIVE_BYTES_PER_FILE),
        };
        if value.size() > limits.bytes.saturating_add(overhead) { Err(too_large(limits)) } else { Ok(()) }
    }

    /// Where a value that is one file goes in the staging's folder.
    fn file_path(&self, staging: &Path) -> Result<PathBuf, Failure> {
        if self.is_file() {
            return Ok(staging.join(self.options.path.file_name().unwrap_or_default()));
        }
        let name = self.options.key.as_str().rsplit('/').next().unwrap_or_default();
        if name.is_empty() || name == "." || name.starts_with("..") {
            return Err(Failure::Refused("it is a file, and the end of its key is no name: follow into a file".into()));
        }
        Ok(staging.join(name))
    }

    /// Writes the staging, and returns its folder.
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

    async fn finish_staging(&mut self, staging: &Path) -> Result<(), Failure> {
        if let Some(volume) = self.options.own_volume.clone() {
            let folder = staging.to_owned();
            blocking(move || volume.project(&folder)).await?;
        }
        Ok(self.lend_store(Store::finish_staging).await??)
    }

    fn command<'b>(&self, label: &'static str, script: &'b str, content: ObjectName) -> ShellCommand<'b> {
        let environment = vec![
            ("OVERLAY_KEY", OsString::from(self.options.key.as_str())),
            ("OVERLAY_PATH", self.options.path.clone().into()),
            ("OVERLAY_CONTENT", content.to_string().into()),
        ];
        ShellCommand { label, script, environment, limit: self.options.reload_timeout }
    }

    async fn check(&self, staging: &Path, content: ObjectName) -> Result<(), Failure> {
        let Some(script) = &self.options.check else { return Ok(()) };
        let checked = if self.is_file() { self.file_path(staging)? } else { staging.to_owned() };
        let mut command = self.command("the check", script, content);
        command.environment.push(("OVERLAY_CANDIDATE", checked.into()));
        match command.run().await {
            // The user knows the files by their names in the source_mode.
            Err(Failure::Refused(reason)) => {
                let name = self.options.path.file_name().unwrap_or_default().to_string_lossy();
                let reason = reason.replace(&format!("{}/", staging.display()), "");
                Err(Failure::Refused(reason.replace(&*staging.to_string_lossy(), &name)))
            }
            checked => checked,
        }
    }

    /// Tells the program of the content that is in place.
    pub(super) async fn tell(&mut self, content: ObjectName) -> Result<(), Failure> {
        match &self.options.reload {
            None => Ok(()),
            Some(Reload::Notify(url)) => url.post(self.options.reload_timeout).await,
            Some(Reload::Signal(signal)) => self.signaller.tell(signal, content).await,
            Some(Reload::Exec(script)) => {
                let answer = self.turns.run(self.command("the command", script, content).run()).await;
                self.lend_store(|store| store.adopt_edits(|_| true)).await?;
                answer
            }
        }
    }
}

fn unusable(options: &FollowOptions, error: &io::Error) -> FollowError {
    FollowError::Path(format!("cannot follow into {}: {error}", options.path.display()))
}
