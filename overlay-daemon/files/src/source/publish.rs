//! One sync: read the input, upload what the mesh lacks, and write the keys in one request.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use overlay_client::{ObjectInfo, ObjectName, SetOptions, Topic, TopicFilter, ValueError, ValueSet, Values, Version};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::io::StreamReader;

use super::attempts::{self, Destination};
use super::body::{Body, Digest};
use super::drift::{Fingerprint, Written};
use super::error::SyncError;
use super::input::Input;
use super::snapshot::{Item, Shape, Snapshot};
use crate::blocking::blocking;
use crate::content::short_name;
use crate::log::Log;

/// The most bytes of the small values of one sync, which are in memory together.
const MAX_INLINE_BYTES: usize = 256 << 20;
/// An upload of this size takes less time than the mesh needs to be sure that it lacks an object.
const MAX_QUICK_UPLOAD_BYTES: u64 = 2 << 20;
const PARALLEL_UPLOADS: usize = 8;
/// Pieces that wait between the thread that reads files and their upload.
const QUEUED_PIECES: usize = 4;
/// So many files get a warning of their own. The others are counted.
const MAX_WARNINGS: usize = 10;

/// Writes an input to a key, or to the keys of a prefix.
#[derive(Clone, Debug)]
pub struct Source {
    /// The mesh.
    pub values: Values,
    /// A key takes a file, or a folder as one archive. A prefix takes a folder, with a key for each file.
    pub keys: TopicFilter,
    /// The values' lifetime. The default is the longest that the mesh allows.
    pub ttl: Option<Duration>,
    /// Gets warnings and progress.
    pub log: Log,
}

/// What a sync has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The key or the prefix.
    pub keys: TopicFilter,
    /// The name of the key's content. A prefix has none.
    pub content: Option<ObjectName>,
    pub(super) written: Written,
    /// The number of files.
    pub files: usize,
    /// The bytes of the large values that were uploaded.
    pub uploaded_bytes: u64,
    /// The files that readers would not get as they were meant, each with the cause. They were written all the same.
    pub warnings: Vec<String>,
}

impl fmt::Display for Synced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.files == 1 { "" } else { "s" };
        match self.content {
            Some(content) => write!(f, "{} is {}, with {} file{plural}", self.keys, short_name(content), self.files)?,
            None => write!(f, "{} has {} key{plural}", self.keys, self.files)?,
        }
        if self.uploaded_bytes > 0 {
            write!(f, ". {} KiB were uploaded", self.uploaded_bytes >> 10)?;
        }
        Ok(())
    }
}

/// A value that is about to be written.
struct Draft {
    key: Topic,
    body: Body,
    digest: Digest,
    warning: Option<String>,
}

impl Draft {
    fn content_type(&self) -> String {
        self.body.content_type(&self.digest)
    }
}

/// Counts the bytes of the large values of one sync.
struct Meter {
    total: u64,
    done: AtomicU64,
    uploaded: AtomicU64,
}

impl Meter {
    fn advance(&self, bytes: u64, log: &Log) {
        log.uploaded(self.done.fetch_add(bytes, Ordering::Relaxed) + bytes, self.total);
    }
}

impl Source {
    /// Makes the keys equal to the input, once.
    ///
    /// # Errors
    /// The input cannot be read, or the mesh does not accept it. Unless the error is [`ValueError::Unconfirmed`], no key has
    /// changed.
    pub async fn sync(&self, input: &mut impl Input) -> Result<Synced, SyncError> {
        attempts::sync(self, input).await
    }

    /// Makes the keys equal to the set.
    pub(super) async fn commit(&self, set: &ValueSet, taken: TakenVersion) -> Result<(), ValueError> {
        let key = self.keys.topic();
        let mut options = SetOptions::default();
        if let Some(ttl) = self.ttl {
            let lifetime = if key.is_some() { lifetime_from_version(ttl, taken.at.elapsed()) } else { ttl };
            options = options.with_ttl(lifetime);
        }
        match key {
            Some(key) => self.values.finish_set(&key, taken.version, set, options).await,
            None => self.values.replace(&self.keys, taken.version, set, options).await,
        }
    }

    /// Returns the values, and the number of bytes that were uploaded for them.
    async fn collect(&self, drafts: Vec<Draft>) -> Result<(ValueSet, u64), SyncError> {
        let mut set = ValueSet::default();
        let mut large = Vec::new();
        for draft in drafts {
            match &draft.digest.inline {
                Some(content) => set.insert(&draft.key, &draft.content_type(), content)?,
                None => large.push(draft),
            }
        }
        let total = large.iter().map(|draft| draft.digest.size).sum();
        let meter = Meter { total, done: AtomicU64::new(0), uploaded: AtomicU64::new(0) };
        let mut stored = stream::iter(large).map(|draft| self.store(draft, &meter)).buffer_unordered(PARALLEL_UPLOADS);
        while let Some((draft, object)) = stored.try_next().await? {
            set.insert_object(&draft.key, &draft.content_type(), &object)?;
        }
        Ok((set, meter.uploaded.load(Ordering::Relaxed)))
    }

    /// Whether to ask the mesh for a content before its upload. A search in vain takes 100 ms, and 5 s while a daemon is
    /// missing. So the small content of a single key is searched for only if the key may have it already.
    async fn is_worth_a_search(&self, draft: &Draft) -> Result<bool, ValueError> {
        if self.keys.prefix().is_some() || draft.digest.size > MAX_QUICK_UPLOAD_BYTES {
            return Ok(true);
        }
        match self.values.get(&draft.key).await {
            Ok((value, _)) => Ok(value.is_some_and(|value| value.object() == Some(draft.digest.name))),
            Err(ValueError::Unknown(_)) => Ok(false),
            // A source needs no right to read.
            Err(ValueError::Rejected(_)) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Uploads a large value's content, unless the mesh has it.
    async fn store(&self, draft: Draft, meter: &Meter) -> Result<(Draft, ObjectInfo), SyncError> {
        if self.is_worth_a_search(&draft).await?
            && let Some(object) = self.values.lease(draft.digest.name).await?
        {
            meter.advance(object.size, &self.log);
            return Ok((draft, object));
        }
        let (sender, mut receiver) = mpsc::channel(QUEUED_PIECES);
        let pieces = stream::poll_fn(move |context| receiver.poll_recv(context));
        let pieces = pieces.inspect_ok(|piece: &bytes::Bytes| meter.advance(piece.len() as u64, &self.log));
        let options = SetOptions::default().with_content_type(draft.content_type()).with_size(draft.digest.size);
        let body = draft.body.clone();
        let reading = blocking(move || body.send(&sender));
        let (read, uploaded) = tokio::join!(reading, self.values.upload(StreamReader::new(pieces), &options));
        read?;
        let object = uploaded?;
        if object.name != draft.digest.name {
            return Err(SyncError::Changed(draft.key.as_str().into()));
        }
        meter.uploaded.fetch_add(object.size, Ordering::Relaxed);
        Ok((draft, object))
    }
}

/// The version with which a sync writes.
pub(crate) struct TakenVersion {
    pub(super) version: Version,
    at: Instant,
}

impl Destination for Source {
    type Version = TakenVersion;
    type Written = Synced;

    async fn take_version(&self) -> Result<TakenVersion, ValueError> {
        let version = match self.keys.topic() {
            Some(key) => self.values.begin_set(&key).await?,
            None => self.values.begin_replace(&self.keys).await?,
        };
        Ok(TakenVersion { version, at: Instant::now() })
    }

    async fn write(&self, snapshot: Snapshot, taken: TakenVersion) -> Result<Synced, SyncError> {
        let key = self.keys.topic();
        let files = snapshot.count_files();
        let keys = self.keys.clone();
        let drafts = blocking(move || read_drafts(&keys, &snapshot)).await?;
        let content = if key.is_some() { drafts.first().map(|draft| draft.digest.name) } else { None };
        let warnings = warnings(&drafts);
        let written = Written { version: taken.version, values: drafts.iter().map(fingerprint).collect() };

        let (set, uploaded_bytes) = self.collect(drafts).await?;
        self.commit(&set, taken).await?;
        Ok(Synced { keys: self.keys.clone(), content, written, files, uploaded_bytes, warnings })
    }
}

fn fingerprint(draft: &Draft) -> (String, Fingerprint) {
    (draft.key.to_string(), Fingerprint::new(draft.digest.name, &draft.content_type()))
}

/// The lifetime of one key begins with its version, so a slow reading or upload is added to it. A small loss is not, since
/// `ttl` may be the longest that the mesh allows.
fn lifetime_from_version(ttl: Duration, elapsed: Duration) -> Duration {
    if elapsed > ttl / 10 { ttl + elapsed } else { ttl }
}

fn warnings(drafts: &[Draft]) -> Vec<String> {
    let mut all = drafts.iter().filter_map(|draft| draft.warning.as_ref());
    let mut warnings: Vec<String> = all.by_ref().take(MAX_WARNINGS).cloned().collect();
    let unnamed = all.count();
    if unnamed > 0 {
        warnings.push(format!("further files with such a fault: {unnamed}"));
    }
    warnings
}

/// Reads every file. It blocks.
fn read_drafts(keys: &TopicFilter, snapshot: &Snapshot) -> Result<Vec<Draft>, SyncError> {
    let mut drafts = Vec::new();
    let mut inline_bytes = 0;
    for (key, body) in bodies(keys, &snapshot.shape)? {
        let digest = body.digest()?;
        inline_bytes += digest.inline.as_ref().map_or(0, Vec::len);
        if inline_bytes > MAX_INLINE_BYTES {
            return Err(SyncError::Invalid("the small files have more than 256 MiB: sync them to one key".to_owned()));
        }
        let warning = body.warning(&digest)?;
        drafts.push(Draft { key, body, digest, warning });
    }
    snapshot.verify()?;
    Ok(drafts)
}

fn bodies(keys: &TopicFilter, shape: &Shape) -> Result<Vec<(Topic, Body)>, SyncError> {
    let items = match (keys.topic(), shape) {
        (Some(key), Shape::File(file)) => return Ok(vec![(key, Body::File(file.clone()))]),
        (Some(key), Shape::Folder(items)) => return Ok(vec![(key, Body::Archive(items.as_slice().into()))]),
        (None, Shape::File(file)) => {
            let name = file.name.display();
            return Err(SyncError::Invalid(format!(
                "{name} is a file, and {keys} takes a folder: name one key for it"
            )));
        }
        (None, Shape::Folder(items)) => items,
    };
    let prefix = keys.prefix().unwrap_or_default();
    let mut bodies = Vec::new();
    for item in items {
        let Item::File(file) = item else { continue };
        let Some(key) = file.name.to_str().and_then(|name| format!("{prefix}{name}").parse().ok()) else {
            let rule = "a key has at most 255 bytes of UTF-8, without control characters and '*'";
            let name = &file.name;
            return Err(SyncError::Invalid(format!("rename {name:?}, or sync the folder to one key: {rule}")));
        };
        bodies.push((key, Body::File(file.clone())));
    }
    Ok(bodies)
}
