//! `overlay-daemon value set`, `delete` and `delete-lost`.

use std::io::{self, IsTerminal};
use std::path::Path;

use overlay_client::{SetOptions, Value, Values, printable};
use overlay_formats::readable::value_warning;
use overlay_process::stderr;
use overlay_protocol::values::MAX_CONTENT_BYTES;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio_util::io::InspectReader;

use super::args::{DeleteArgs, DeleteLostArgs, SetArgs};
use super::{READ_BYTES, cannot_read, confirm_all, note_folder};
use crate::error::CliError;
use crate::json;
use crate::progress::ProgressBars;
use crate::stable_file::StableFile;
use crate::{stdout, text_reader};

/// `--json` holds the content in memory, to check all of it before anything is stored.
const MAX_JSON_BYTES: usize = 256 << 20;
const UNTYPED_JSON: &str = "the value looks like JSON, but has no content type, so the libraries read it as bytes: \
                            set it with --json";

pub(super) async fn set(values: &Values, args: SetArgs) -> Result<(), CliError> {
    let content_type = if args.json { Some(json::CONTENT_TYPE) } else { args.content_type.as_deref() };
    let mut options = SetOptions::default().with_content_type(content_type.unwrap_or_default());
    if let Some(ttl) = args.ttl {
        options = options.with_ttl(ttl);
    }
    let value = match (args.object, &args.content) {
        (Some(name), _) => values.set_object(&args.key, name, options).await?,
        (None, Some(content)) if content != "-" => {
            let content = content.as_encoded_bytes();
            if args.json {
                check_json(content)?;
            }
            values.set(&args.key, content, options).await?
        }
        (None, None) if args.file.is_none() && io::stdin().is_terminal() => {
            let usage = "nothing to set: pass the content as an argument, --file FILE, or '-' to type it";
            return Err(CliError::Usage(usage.to_owned()));
        }
        (None, _) => set_from_file(values, &args, options).await?,
    };
    if let Some(warning) = value_warning(&value) {
        stderr::print_line(format_args!("warning: {}: {warning}", args.key));
    } else if value.content_type().is_none() && value.bytes().is_some_and(|content| json::is_likely(&content)) {
        stderr::print_line(format_args!("note: {UNTYPED_JSON}"));
    }
    value.object().map_or(Ok(()), |name| stdout::print(format!("{name}\n").as_bytes()))
}

/// Takes the content from `--file`, or else from standard input.
async fn set_from_file(values: &Values, args: &SetArgs, options: SetOptions) -> Result<Value, CliError> {
    let path = args.file.as_deref().unwrap_or(Path::new("-"));
    let file = StableFile::open(path).await.map_err(cannot_read(path))?;
    // Files of /proc say that they are empty, and a part of standard input may have been read already.
    let has_size = file.metadata().is_file() && file.metadata().len() > 0 && path.as_os_str() != "-";
    let size = has_size.then(|| file.metadata().len());
    let mut content = BufReader::with_capacity(READ_BYTES, file);
    // A command that fails before a pipe prints nothing, and that must not replace the value.
    if args.file.is_none() && content.fill_buf().await.map_err(cannot_read(path))?.is_empty() {
        let advice = "it is empty. To set an empty value, pass '' as an argument";
        return Err(cannot_read(path)(io::Error::new(io::ErrorKind::UnexpectedEof, advice)));
    }
    if args.json {
        let content = read_json(text_reader::decoded(content)).await.map_err(cannot_read(path))?;
        check_json(&content)?;
        return upload(values, args, &content[..], Some(content.len() as u64), options).await;
    }
    upload(values, args, content, size, options).await
}

/// Sets the key, and shows the progress of large content.
async fn upload(
    values: &Values,
    args: &SetArgs,
    content: impl AsyncRead,
    size: Option<u64>,
    options: SetOptions,
) -> Result<Value, CliError> {
    let is_large = size.is_some_and(|size| size > MAX_CONTENT_BYTES as u64);
    let bar = ProgressBars::new(args.quiet || !is_large).bar(args.key.as_str(), size);
    let content = InspectReader::new(content, |read| bar.inc(read.len() as u64));
    Ok(values.set_from(&args.key, content, options.with_size(size)).await?)
}

async fn read_json(source: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(MAX_JSON_BYTES as u64 + 1).read_to_end(&mut content).await?;
    if content.len() > MAX_JSON_BYTES {
        let limit = MAX_JSON_BYTES >> 20;
        let advice = format!("--json takes at most {limit} MiB. For more, pass --content-type application/json");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, advice));
    }
    Ok(content)
}

fn check_json(content: &[u8]) -> Result<(), CliError> {
    json::check(content).map_err(|error| CliError::Failed(format!("the content: {error}")))
}

pub(super) async fn delete(values: &Values, args: DeleteArgs) -> Result<(), CliError> {
    match args.keys.topic() {
        Some(key) => {
            note_folder(key.as_str());
            values.delete(&key, SetOptions::default()).await?;
        }
        None => {
            confirm_all(&args.keys, args.all)?;
            values.delete_prefix(&args.keys, SetOptions::default()).await?;
        }
    }
    Ok(())
}

pub(super) async fn delete_lost(values: &Values, args: DeleteLostArgs) -> Result<(), CliError> {
    note_folder(args.keys.as_str());
    let keys = if args.dry_run { values.lost_keys(&args.keys).await? } else { values.delete_lost(&args.keys).await? };
    let lines: String = keys.iter().map(|key| printable(key.as_str()) + "\n").collect();
    stdout::print(lines.as_bytes())
}
