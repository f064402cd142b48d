//! `overlay-daemon value`.

mod args;

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use futures::TryStreamExt;
use overlay_client::{SetOptions, Topic, ValueState, Values, printable};
use overlay_core::values::Change;
use overlay_sidecar::format::doubt::describe;
use overlay_sidecar::format::time::rfc3339;
use overlay_sidecar::format::value_json::{self, Encoder};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, BufReader};

use super::args::StatusFormat;
use super::connect::connect;
use super::error::CliError;
use super::stable_file::StableFile;
use crate::stderr;
use args::{FillArgs, KeyArgs, ListArgs, SetArgs, Until, WatchArgs};

pub use args::ValueCommand;

/// The most bytes that `fill` reads.
const MAX_FILL_BYTES: u64 = 256 << 20;

pub(super) async fn run(command: ValueCommand) -> Result<(), CliError> {
    let (ValueCommand::Set(SetArgs { common, .. })
    | ValueCommand::Get(KeyArgs { common, .. })
    | ValueCommand::List(ListArgs { common, .. })
    | ValueCommand::Watch(WatchArgs { common, .. })
    | ValueCommand::Delete(KeyArgs { common, .. })
    | ValueCommand::Fill(FillArgs { common, .. })) = &command;
    let (client, token_file) = connect(&common.target).await?;
    let values = client.with_tenant(common.tenant).values().with_timeout(common.timeout);
    client.close().await;
    let done = match command {
        ValueCommand::Set(args) => set(&values, args).await,
        ValueCommand::Get(args) => get(&values, &args.key).await,
        ValueCommand::List(args) => list(&values, args).await,
        ValueCommand::Watch(args) => watch(&values, args).await,
        ValueCommand::Delete(args) => values.delete(&args.key, SetOptions::default()).await.map_err(CliError::from),
        ValueCommand::Fill(args) => fill(&values, args).await,
    };
    done.map_err(|error| error.with_token_file(&token_file))
}

fn print(bytes: &[u8]) -> Result<(), CliError> {
    io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()).map_err(CliError::output)
}

fn cannot_read(path: &Path) -> impl Fn(io::Error) -> CliError {
    move |source| CliError::Input { name: printable(&path.to_string_lossy()), source }
}

async fn open(path: &Path) -> Result<StableFile, CliError> {
    let opened = async {
        if path.as_os_str() == "-" {
            StableFile::stdin().await
        } else {
            StableFile::new(File::open(path).await?.into_std().await).await
        }
    };
    opened.await.map_err(cannot_read(path))
}

fn warn(state: &ValueState) {
    if let Some(doubt) = state.state().doubt {
        stderr::print_line(format_args!("warning: the daemon is {}", describe(doubt)));
    }
}

async fn set(values: &Values, args: SetArgs) -> Result<(), CliError> {
    let options = SetOptions::default().with_content_type(args.content_type.unwrap_or_default());
    let options = args.ttl.into_iter().fold(options, SetOptions::with_ttl);
    let value = match (args.object, &args.file) {
        (Some(name), _) => values.set_object(&args.key, name, options).await?,
        (None, Some(path)) => {
            let file = open(path).await?;
            let size = Some(file.metadata().len())
                .filter(|size| file.metadata().is_file() && *size > 0 && path.as_os_str() != "-");
            values.set_from(&args.key, BufReader::with_capacity(1 << 20, file), options.with_size(size)).await?
        }
        (None, None) => values.set(&args.key, args.content.unwrap_or_default().as_encoded_bytes(), options).await?,
    };
    value.object().map_or(Ok(()), |name| print(format!("{name}\n").as_bytes()))
}

async fn get(values: &Values, key: &Topic) -> Result<(), CliError> {
    let (value, state) = values.get(key).await?;
    warn(&state);
    let since = state.state().remembers_since_ms.and_then(rfc3339).unwrap_or_default();
    let value = value.ok_or_else(|| {
        CliError::Absent(format!("{key} has no value. The mesh remembers what was set since {since}"))
    })?;
    if io::stdout().is_terminal() {
        let is_text = |text: &&str| !text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace());
        let (bytes, garbles) = (value.bytes(), "the value is large or no text: redirect the output into a file");
        let text = bytes.as_deref().and_then(|bytes| str::from_utf8(bytes).ok()).filter(is_text);
        return print(
            format!("{}\n", text.ok_or(CliError::Failed(garbles.to_owned()))?.trim_end_matches('\n')).as_bytes(),
        );
    }
    let mut content = values.content(&value).await?;
    while let Some(bytes) = content.try_next().await? {
        print(&bytes)?;
    }
    Ok(())
}

async fn list(values: &Values, args: ListArgs) -> Result<(), CliError> {
    let folder = args.keys.iter().find(|keys| keys.as_str().ends_with('/')).cloned();
    let (values, state) = values.list(args.keys).await?;
    warn(&state);
    if let Some(folder) = folder.filter(|_| values.is_empty()) {
        stderr::print_line(format_args!("note: {folder} names one key, and '{folder}*' all that begin with it"));
    }
    let (mut text, mut encoder) = (Vec::new(), Encoder::default());
    match args.output {
        StatusFormat::Json => values.iter().for_each(|value| {
            encoder.value(value.entry(), true, &mut text);
            text.push(b'\n');
        }),
        StatusFormat::Table => {
            let rows = values.iter().map(|value| {
                let expires = value.expires().and_then(|_| rfc3339(value.entry().stamp().at_ms / 1_000 * 1_000));
                let content_type = value.content_type().unwrap_or("-").to_owned();
                [printable(value.key()), value.size().to_string(), expires.unwrap_or("never".to_owned()), content_type]
                    .to_vec()
            });
            let head = ["KEY", "BYTES", "EXPIRES", "CONTENT TYPE"].map(str::to_owned).to_vec();
            text = (overlay_service::table::align(std::iter::once(head).chain(rows), 2).join("\n") + "\n").into_bytes();
        }
    }
    print(&text)
}

async fn watch(values: &Values, args: WatchArgs) -> Result<(), CliError> {
    let (mut watch, mut encoder) = (values.watch(args.keys).await?, Encoder::default());
    if matches!(args.until, Some(Until::Unknown)) {
        watch.require_source()?;
    }
    loop {
        let (changes, mut text) = (watch.next_batch().await?, Vec::new());
        for change in &changes {
            encoder.change(change, &mut text);
            text.push(b'\n');
        }
        print(&text)?;
        match (args.until, changes.last()) {
            (Some(Until::Synced), Some(Change::State(state))) if state.is_synced() => {
                return Ok(());
            }
            (Some(Until::Unknown), Some(Change::State(state))) if state.unknown.is_some() => return Ok(()),
            _ => {}
        }
    }
}

async fn fill(values: &Values, args: FillArgs) -> Result<(), CliError> {
    let mut text = Vec::new();
    let read = open(&args.file).await?.take(MAX_FILL_BYTES + 1).read_to_end(&mut text).await;
    if read.map_err(cannot_read(&args.file))? as u64 > MAX_FILL_BYTES {
        return Err(CliError::Failed(format!("one command sets at most {} MiB of values", MAX_FILL_BYTES >> 20)));
    }
    let options =
        args.ttl.into_iter().fold(SetOptions::default().with_content_type("application/json"), SetOptions::with_ttl);
    Ok(values.fill(value_json::members(&text).map_err(CliError::Failed)?, args.complete, options).await?)
}
