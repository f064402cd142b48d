//! The path of a follower: it chooses the layout, and takes a value through download and check to its place.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use overlay_client::{ObjectName, Value, Values};

use super::command::ShellCommand;
use super::disk;
use super::download::download;
use super::failure::Failure;
use super::file_layout::FileLayout;
use super::folder_layout::{FolderLayout, whole_version};
use super::layout::{Candidate, Confirmation, Layout};
use super::options::{FollowOptions, Reload};
use super::unpack::{too_large, unpack, write_file};
use crate::blocking::blocking;
use crate::content::{Form, Mode, content_name};

/// The most that an archive adds to each file: its header, its long name, and padding.
const ARCHIVE_BYTES_PER_FILE: u64 = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathKind {
    File,
    Folder,
}

impl PathKind {
    /// None if the path does not exist, and the first value is to decide.
    pub(super) fn find(path: &Path) -> io::Result<Option<Self>> {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_dir() => Ok(Some(Self::Folder)),
            Ok(metadata) if metadata.is_file() => Ok(Some(Self::File)),
            Ok(_) => Err(io::Error::other("it is neither a regular file nor a folder")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(path.as_os_str().as_encoded_bytes().ends_with(b"/").then_some(Self::Folder))
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn of(form: Form) -> Self {
        if form == Form::Folder { Self::Folder } else { Self::File }
    }
}

/// Whether a path has a whole version, even one that the program has yet to accept. It takes no lock and changes nothing.
///
/// # Errors
/// The path cannot be read, or is neither a file nor a folder.
pub fn has_version(path: &Path) -> io::Result<bool> {
    Ok(match PathKind::find(path)? {
        None => false,
        Some(PathKind::File) => true,
        Some(PathKind::Folder) => whole_version(path).is_some(),
    })
}

/// A path that this follower has locked.
#[derive(Clone)]
pub(super) struct Volume<'a> {
    options: &'a FollowOptions,
    kind: PathKind,
    layout: Arc<dyn Layout>,
}

impl<'a> Volume<'a> {
    pub(super) async fn open(options: &'a FollowOptions, kind: PathKind) -> io::Result<Self> {
        let path = options.path.clone();
        let open = move || -> io::Result<Arc<dyn Layout>> {
            Ok(match kind {
                PathKind::File => Arc::new(FileLayout::open(&path)?),
                PathKind::Folder => Arc::new(FolderLayout::open(&path)?),
            })
        };
        Ok(Self { options, kind, layout: blocking(open).await? })
    }

    /// Works with the layout, on a thread that may block.
    pub(super) async fn with_layout<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Layout) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let layout = Arc::clone(&self.layout);
        blocking(move || work(&*layout)).await
    }

    /// Downloads a value beside the present version, and checks it.
    pub(super) async fn prepare(&self, values: &Values, value: &Value, form: Form) -> Result<Candidate, Failure> {
        self.admit(value, form)?;
        let content = content_name(value);
        let bytes = match self.stage(values, value, form).await {
            Err(failure) if failure.is_lack_of_space() => {
                self.with_layout(|layout| layout.drop_previous()).await?;
                self.stage(values, value, form).await?
            }
            staged => staged?,
        };
        self.check(content).await?;
        Ok(Candidate { content, bytes })
    }

    /// Puts the candidate in place. After a failure, the present version stays.
    pub(super) async fn install(&self, candidate: Candidate) -> io::Result<()> {
        let confirmation = if self.options.reload.is_some() { Confirmation::Awaited } else { Confirmation::NotNeeded };
        self.with_layout(move |layout| layout.install(candidate, confirmation)).await
    }

    /// Refuses what needs no download to be refused.
    fn admit(&self, value: &Value, form: Form) -> Result<(), Failure> {
        let limits = self.options.limits;
        let overhead = match (form, self.kind) {
            (Form::File(_), _) => 0,
            (Form::Folder, PathKind::Folder) => limits.files.saturating_add(4).saturating_mul(ARCHIVE_BYTES_PER_FILE),
            (Form::Folder, PathKind::File) => {
                let path = self.options.path.display();
                return Err(Failure::Refused(format!("it is a folder, and {path} is a file: follow into a folder")));
            }
        };
        if value.size() > limits.bytes.saturating_add(overhead) { Err(too_large(limits)) } else { Ok(()) }
    }

    /// Where a value that is one file goes, if `root` is the path or its candidate.
    fn file_path(&self, root: &Path) -> Result<PathBuf, Failure> {
        if self.kind == PathKind::File {
            return Ok(root.to_owned());
        }
        let name = self.options.key.as_str().rsplit('/').next().unwrap_or_default();
        if name.is_empty() || name == "." || name.starts_with("..") {
            return Err(Failure::Refused("it is a file, and the end of its key is no name: follow into a file".into()));
        }
        Ok(root.join(name))
    }

    /// Writes the candidate, and returns the bytes of its files.
    async fn stage(&self, values: &Values, value: &Value, form: Form) -> Result<u64, Failure> {
        let size = value.size();
        let kind = self.kind;
        self.with_layout(move |layout| {
            layout.discard()?;
            let candidate = layout.candidate_path();
            disk::require_space(candidate.parent().unwrap_or(&candidate), size)?;
            if kind == PathKind::Folder { disk::create_folders(&candidate) } else { Ok(()) }
        })
        .await?;
        let candidate = self.layout.candidate_path();
        let limits = self.options.limits;
        match form {
            Form::Folder => download(values, value, move |content| unpack(content, &candidate, limits)).await,
            Form::File(mode) => {
                let path = self.file_path(&candidate)?;
                download(values, value, move |content| write_file(content, &path, mode)).await
            }
        }
    }

    /// Gives a single file its mode. That is no part of its content, so a change of it alone brings no new version.
    pub(super) async fn update_mode(&self, mode: Mode) -> Result<(), Failure> {
        let path = self.file_path(&self.options.path)?;
        blocking(move || {
            if Mode::of_bits(fs::metadata(&path)?.mode()) != mode {
                disk::set_mode(&path, mode)?;
            }
            Ok(())
        })
        .await
    }

    fn command<'b>(&self, label: &'static str, script: &'b str, content: ObjectName) -> ShellCommand<'b> {
        let environment = vec![
            ("OVERLAY_KEY", OsString::from(self.options.key.as_str())),
            ("OVERLAY_PATH", self.options.path.clone().into()),
            ("OVERLAY_CONTENT", content.to_string().into()),
        ];
        ShellCommand { label, script, environment, limit: self.options.reload_timeout }
    }

    async fn check(&self, content: ObjectName) -> Result<(), Failure> {
        let Some(script) = &self.options.check else { return Ok(()) };
        let candidate = self.layout.candidate_path();
        let mut command = self.command("the check", script, content);
        command.environment.push(("OVERLAY_CANDIDATE", candidate.clone().into()));
        match command.run().await {
            // The user knows the files by their names in the original.
            Err(Failure::Refused(reason)) => {
                let name = self.options.path.file_name().unwrap_or_default().to_string_lossy();
                let reason = reason.replace(&format!("{}/", candidate.display()), "");
                Err(Failure::Refused(reason.replace(&*candidate.to_string_lossy(), &name)))
            }
            checked => checked,
        }
    }

    /// Tells the program of the content that is in place.
    pub(super) async fn reload(&self, content: ObjectName) -> Result<(), Failure> {
        match &self.options.reload {
            None => Ok(()),
            Some(Reload::Exec(script)) => self.command("the command", script, content).run().await,
            Some(Reload::Notify(url)) => url.post(self.options.reload_timeout).await,
        }
    }
}
