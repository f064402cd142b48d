//! `overlay-daemon put`.

use std::path::Path;
use std::{fmt, io};

use overlay_client::{ObjectError, ObjectName, PutOptions, printable};
use tokio::io::BufReader;
use tokio::time::Instant;
use tokio_util::io::InspectReader;

use super::Target;
use super::args::PutArgs;
use crate::error::CliError;
use crate::stable_file::StableFile;

/// Bytes that are read at a time. Each read costs a turn of another thread.
const READ_BYTES: usize = 1 << 20;

/// A file, or standard input.
struct Source<'a>(Option<&'a Path>);

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&self.0.map_or("-".into(), Path::to_string_lossy)))
    }
}

impl Source<'_> {
    /// Also returns the size of a file that can be read again.
    async fn open(&self) -> io::Result<(StableFile, Option<u64>)> {
        let Some(path) = self.0 else { return Ok((StableFile::stdin().await?, None)) };
        let file = StableFile::open(path).await?;
        let metadata = file.metadata();
        // Files of /proc say that they are empty.
        let size = Some(metadata.len()).filter(|size| metadata.is_file() && *size > 0);
        Ok((file, size))
    }
}

pub(crate) async fn put(args: PutArgs) -> Result<(), CliError> {
    let paths = args.files.iter().chain(&args.file);
    let sources: Vec<_> = paths.map(|path| Source((path.as_os_str() != "-").then_some(path))).collect();
    if sources.iter().filter(|source| source.0.is_none()).count() > 1 {
        return Err(CliError::Usage("standard input ('-') can be put only once".to_owned()));
    }
    let target = Target::connect(&args.common, args.quiet).await?;
    let put = async |source: &Source<'_>| {
        let name = put_one(&target, source, &args).await.map_err(|error| explain(error, source, &args))?;
        Ok(if sources.len() == 1 { format!("{name}\n") } else { format!("{name}  {source}\n") })
    };
    target.for_each(&sources, put).await
}

/// If the first of two arguments is no file, the user may have meant a key and its content.
fn explain(error: ObjectError, source: &Source<'_>, args: &PutArgs) -> CliError {
    let is_missing = matches!(&error, ObjectError::Source(cause) if cause.kind() == io::ErrorKind::NotFound);
    let may_be_key = matches!(&args.files[..], [first, _] if source.0 == Some(first));
    if is_missing && may_be_key {
        return CliError::Failed(format!("{error}. For a key, use 'overlay-daemon value set'"));
    }
    error.into()
}

/// A file is sent again if its daemon fails on the way.
async fn put_one(target: &Target, source: &Source<'_>, args: &PutArgs) -> Result<ObjectName, ObjectError> {
    let mut options = PutOptions::default().with_content_type(args.content_type.clone().unwrap_or_default());
    if let Some(ttl) = args.ttl {
        options = options.with_ttl(ttl);
    }
    let mut failed_at = None;
    loop {
        let (bytes, size) = source.open().await.map_err(ObjectError::Source)?;
        let bar = target.progress.bar(&source.to_string(), size);
        let bytes = InspectReader::new(BufReader::with_capacity(READ_BYTES, bytes), |read| {
            bar.inc(read.len() as u64);
            if read.is_empty() {
                bar.set_message("waiting for the second copy");
                bar.force_draw();
            }
        });
        let result = target.objects.put(bytes, options.clone().with_size(size)).await;
        let was_interrupted = matches!(result, Err(ObjectError::Unavailable(_))) && bar.position() > 0;
        if !was_interrupted
            || size.is_none()
            || failed_at.get_or_insert_with(Instant::now).elapsed() >= args.common.timeout
        {
            return result.map(|info| info.name);
        }
    }
}
