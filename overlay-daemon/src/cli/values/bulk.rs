//! Commands that write many keys.

use std::io;

use overlay_client::{SetOptions, Values};
use overlay_sidecar::format::value_input::{Input, Layout};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::args::FillArgs;
use super::cannot_read;
use crate::cli::error::CliError;
use crate::cli::stable_file::StableFile;
use crate::stderr;

/// The most bytes that a command reads.
const MAX_BYTES: u64 = 256 << 20;

pub(super) async fn fill(values: &Values, args: FillArgs) -> Result<(), CliError> {
    let path = args.file.as_ref().unwrap_or(&args.input);
    let file = StableFile::open(path).await.map_err(cannot_read(path))?;
    let bytes = read_all(file).await.map_err(cannot_read(path))?;
    let loaded = Input::decode(bytes, Layout::Object)?.load(values, args.complete.as_ref()).await?;
    if let Some(warning) = loaded.warning {
        stderr::print_line(format_args!("warning: {warning}"));
    }
    let options = args.ttl.into_iter().fold(SetOptions::default(), SetOptions::with_ttl);
    Ok(values.fill(loaded.set, args.complete, options.with_content_type("application/json")).await?)
}

async fn read_all(source: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(MAX_BYTES + 1).read_to_end(&mut bytes).await?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(io::Error::other(format!("one command sets at most {} MiB of values", MAX_BYTES >> 20)));
    }
    Ok(bytes)
}
