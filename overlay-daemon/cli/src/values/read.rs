//! `overlay-daemon value get`, `list` and `watch`.

use std::io::{self, IsTerminal};

use futures::TryStreamExt;
use overlay_client::{Value, ValueState, Values, Watch};
use overlay_formats::doubt::describe;
use overlay_formats::time::rfc3339;
use overlay_formats::value_json::Encoder;
use overlay_process::stderr;
use overlay_process::table;
use overlay_protocol::client::values::Change;

use super::args::{GetArgs, ListArgs, Until, WatchArgs};
use super::note_folder;
use crate::args::StatusFormat;
use crate::destination::{Destination, output_path};
use crate::error::CliError;
use crate::progress::ProgressBars;
use crate::stdout;

pub(super) fn warn(state: &ValueState) {
    if let Some(doubt) = state.state().doubt {
        stderr::print_line(format_args!("warning: the daemon is {}", describe(doubt)));
    }
}

pub(super) async fn get(values: &Values, args: GetArgs) -> Result<(), CliError> {
    let key = &args.key;
    let output = output_path(args.output.as_deref(), "add its name to the folder")?;
    let (value, state) = values.get(key).await?;
    warn(&state);
    let Some(value) = value else {
        note_folder(key.as_str());
        let since = state.state().remembers_since_ms.and_then(rfc3339).unwrap_or_default();
        return Err(CliError::Absent(format!("{key} has no value. The mesh remembers what was set since {since}")));
    };
    let fills_terminal = output.is_none() && io::stdout().is_terminal();
    let progress = ProgressBars::new(args.quiet || fills_terminal || value.object().is_none());
    let bar = progress.bar(key.as_str(), Some(value.size()));
    let mut content = values.content(&value).await?;
    let mut destination = Destination::open(output)?;
    while let Some(bytes) = content.try_next().await? {
        destination.write(&bytes)?;
        bar.inc(bytes.len() as u64);
    }
    destination.finish()
}

pub(super) async fn list(values: &Values, args: ListArgs) -> Result<(), CliError> {
    args.keys.iter().for_each(|keys| note_folder(keys.as_str()));
    let (values, state) = values.list(args.keys).await?;
    warn(&state);
    // Such output may be meant as a backup.
    let is_saved = args.output == StatusFormat::Json && !io::stdout().is_terminal();
    if is_saved && values.iter().any(|value| value.object().is_some()) {
        stderr::print_line("note: a list lacks the content of values above 64 KiB. 'value backup' saves that too");
    }
    stdout::print(&match args.output {
        StatusFormat::Json => json_lines(&values),
        StatusFormat::Table => table(&values).into_bytes(),
    })
}

fn json_lines(values: &[Value]) -> Vec<u8> {
    let mut encoder = Encoder::default();
    let mut text = Vec::new();
    for value in values {
        encoder.value(value.entry(), true, &mut text);
        text.push(b'\n');
    }
    text
}

fn table(values: &[Value]) -> String {
    let rows = values.iter().map(|value| {
        let expires = value.expires().and_then(|_| rfc3339(value.entry().stamp().at_ms / 1_000 * 1_000));
        let content_type = value.content_type().unwrap_or("-").to_owned();
        [value.key().to_owned(), value.size().to_string(), expires.unwrap_or("never".to_owned()), content_type]
    });
    let head = ["KEY", "BYTES", "EXPIRES", "CONTENT TYPE"].map(str::to_owned);
    table::align(std::iter::once(head).chain(rows), 2).join("\n") + "\n"
}

pub(super) async fn watch(values: &Values, args: WatchArgs) -> Result<(), CliError> {
    args.keys.iter().for_each(|keys| note_folder(keys.as_str()));
    let watch = values.watch(args.keys).await?;
    if matches!(args.until, Some(Until::Unknown)) {
        watch.require_source()?;
    }
    stdout::while_read(print_changes(watch, args.until, args.count)).await
}

/// Prints until the watch has reached the state `until`, or `count` lines were about keys.
async fn print_changes(mut watch: Watch, until: Option<Until>, count: Option<u64>) -> Result<(), CliError> {
    let mut encoder = Encoder::default();
    let mut keys = 0;
    loop {
        let mut text = Vec::new();
        for change in watch.next_batch().await? {
            encoder.change(&change, &mut text);
            text.push(b'\n');
            keys += u64::from(matches!(change, Change::Entry(_)));
            let is_reached = match (&change, until) {
                (Change::State(state), Some(Until::Synced)) => state.is_synced(),
                (Change::State(state), Some(Until::Unknown)) => state.unknown.is_some(),
                _ => false,
            };
            if is_reached || count == Some(keys) {
                return stdout::print(&text);
            }
        }
        stdout::print(&text)?;
    }
}
