//! Arguments of `overlay-daemon value`, with their help texts.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use overlay_client::{ObjectName, TenantId, Topic, TopicFilter};
use overlay_formats::time::{parse_duration, parse_value_ttl};
use overlay_formats::value_json::{key, keys, prefix};

use crate::args::{StatusFormat, TargetArgs, content_type};

const SET_USAGE: &str = "overlay-daemon value set [OPTIONS] <KEY> [CONTENT|--file <FILE>|--object <NAME>]";

const SET_HELP: &str = "\
Ends once two daemons have the value. Content above 64 KiB becomes an object, whose name is printed. With that name, \
--object sets a key without an upload, for as long as the mesh has the object.

Without --json or --content-type, 'true' and 'false' are stored as JSON, and the libraries read any other content as \
bytes.

Examples:
  overlay-daemon value set flags/checkout false
  overlay-daemon value set flags/limit 7 --json
  overlay-daemon value set flags/banner 'Sale today' --content-type text/plain
  render-config | overlay-daemon value set edge/config -
  overlay-daemon value set models/prod --file model.bin
  overlay-daemon value set models/prod --object b3:…

Exit code: 0 the value is set; 1 it is not, or may not be; 2 wrong usage.";

const GET_HELP: &str = "\
Prints the value as it was set. A warning says if the daemon's data may be stale. The file of --output changes only \
once the whole value has arrived, and keeps its owner and permissions.

Examples:
  overlay-daemon value get flags/checkout
  overlay-daemon value get models/prod -o model.bin

Exit code: 0 the content was written; 3 the key is absent; 1 it is unknown whether the key has a value, or there is \
no connection; 2 wrong usage.";

const WATCH_HELP: &str = "\
Prints a line of JSON for each value, then one of the type 'synced', and then one for each change. A line of the \
type 'unsynced' says that values may be missing or old, until the next 'synced'.

Examples:
  overlay-daemon value watch 'flags/*'
  while sleep 1; do
      overlay-daemon value watch 'revoked/*' --until unknown > /dev/null &&
          overlay-daemon value replace 'revoked/*' -- export-revoked-keys
  done

Exit code: 0 the state of --until or the --count is reached, or the reader of the output is gone; 1 the watch was \
refused or has ended; 2 wrong usage.";

const DELETE_HELP: &str = "\
Quote a prefix, so that the shell leaves its '*' alone. Deleting a prefix does not make its source complete: 'value \
replace' does.

Examples:
  overlay-daemon value delete flags/checkout
  overlay-daemon value delete 'flags/*'

Exit code: 0 the keys are deleted; 1 they are not, or may not be; 2 wrong usage.";

const DELETE_LOST_HELP: &str = "\
A key is lost if its value had no ttl and has reached the 30 days of amnesia, or if no daemon has its large content. It \
then fails every list that includes it. Afterwards it reads as absent, so first set those keys again that must stay.

Prints each key that it deletes. It takes 10 s, so that it spares a key which somebody has just set again.

Examples:
  overlay-daemon value delete-lost 'revoked/*' --dry-run
  overlay-daemon value delete-lost 'revoked/*'

Exit code: 0 the keys are deleted, or none is lost; 1 they are not, or may not be; 2 wrong usage.";

const FILL_HELP: &str = "\
Reads one JSON object, and sets a key to the JSON of each member. Readers get them one by one. If they don't fit, \
nothing changes. To remove the other keys of a prefix too, use 'value replace'.

Examples:
  echo '{\"flags/a\": true, \"flags/b\": 7}' | overlay-daemon value fill
  overlay-daemon value fill --lines flags.ndjson

Exit code: 0 all keys are set; 1 some may not be; 2 wrong usage.";

const REPLACE_HELP: &str = "\
Runs the command, which prints one JSON object with a member for each key. Afterwards the prefix has exactly these \
keys, and what others have written since the command began. A source within the prefix is then complete.

Nothing changes if the command fails or prints nothing, or if the keys don't fit. To say that there are no keys, it \
prints {}. It gets no standard input. If the mesh loses data meanwhile, the command is run again, up to 5 times in \
all.

Examples:
  overlay-daemon value replace 'revoked/*' -- export-revoked-keys --json
  overlay-daemon value replace 'flags/*' --lines -- cat flags.ndjson

Exit code: 0 the prefix is replaced; 1 it is not, or may not be; 2 wrong usage.";

const BACKUP_HELP: &str = "\
Writes a tar archive with each value's content, its type, and the end that its writer has chosen. If single keys are \
unknown, it names them, and saves the rest.

The file of --output changes only once the backup is whole. It stays as it is if the prefix has no values, or if the \
mesh has lost values that the file has. A redirection of the shell has no such protection. Only its owner can read a \
new file.

Examples:
  overlay-daemon value backup 'flags/*' -o flags.tar
  overlay-daemon value backup '*' -o values.tar && gzip -kf values.tar

Exit code: 0 all values are saved; 1 some or all are not, or there are none; 2 wrong usage.";

const RESTORE_HELP: &str = "\
Afterwards the prefix has exactly the keys of the backup, and a source within it is complete. A value that was set with \
a lifetime keeps its end, and is left out if that has passed. The others get a new lifetime. A key that was unknown is \
unknown again.

No key changes if the backup is damaged, was made of another prefix, or doesn't fit. To restore a backup that you have \
edited, pack it again without its file checksums.b3.

Examples:
  overlay-daemon value restore 'flags/*' flags.tar
  gunzip < values.tar.gz | overlay-daemon value restore '*' - --all

Exit code: 0 the prefix is restored; 1 it is not, or may not be; 2 wrong usage.";

/// The commands of `overlay-daemon value` for keys and their contents.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Set the value of a key
    #[command(alias = "put", override_usage = SET_USAGE, after_long_help = SET_HELP)]
    Set(SetArgs),
    /// Print the value of a key
    #[command(after_long_help = GET_HELP)]
    Get(GetArgs),
    /// List keys with their size, end of lifetime and content type
    #[command(alias = "ls")]
    List(ListArgs),
    /// Print all values of some keys, and then their changes
    #[command(after_long_help = WATCH_HELP)]
    Watch(WatchArgs),
    /// Delete a key, or all keys of a prefix
    #[command(aliases = ["rm", "remove", "del"], after_long_help = DELETE_HELP)]
    Delete(DeleteArgs),
    /// Delete the keys that are unknown because their content is lost
    #[command(after_long_help = DELETE_LOST_HELP)]
    DeleteLost(DeleteLostArgs),
    /// Set many keys at once
    #[command(after_long_help = FILL_HELP)]
    Fill(FillArgs),
    /// Replace all keys of a prefix with those that a command prints
    #[command(after_long_help = REPLACE_HELP)]
    Replace(ReplaceArgs),
    /// Save all values of a prefix, also large ones
    #[command(after_long_help = BACKUP_HELP)]
    Backup(BackupArgs),
    /// Replace all keys of a prefix with those of a backup
    #[command(after_long_help = RESTORE_HELP)]
    Restore(RestoreArgs),
}

/// What all commands for values take.
#[derive(Debug, Args)]
pub(super) struct CommonArgs {
    /// The tenant: 0, a UUID, a ULID or 32 hexadecimal digits
    #[arg(long, default_value = "0", value_name = "TENANT")]
    pub(super) tenant: TenantId,
    /// How long to try while no daemon can answer
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

/// Arguments of `overlay-daemon value get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// The key, such as flags/checkout
    #[arg(id = "name", value_name = "KEY", value_parser = key_to_get)]
    pub(super) key: Topic,
    /// Write to this file instead of standard output. It appears, or is replaced, only once it is whole
    #[arg(long, short = 'o', value_name = "FILE")]
    pub(super) output: Option<PathBuf>,
    /// Show no progress
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value delete`.
#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The key, or a prefix such as 'flags/*'
    #[arg(value_name = "KEYS", value_parser = key_or_prefix)]
    pub(super) keys: TopicFilter,
    /// Allow the prefix '*', which covers every key of the mesh
    #[arg(long)]
    pub(super) all: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value delete-lost`.
#[derive(Debug, Args)]
pub struct DeleteLostArgs {
    /// Where to look: a prefix such as 'revoked/*', or '*' for all keys
    #[arg(value_name = "KEYS", value_parser = key_or_prefix)]
    pub(super) keys: TopicFilter,
    /// Only print the keys
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value set`.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("source").args(["content", "file", "object"])))]
pub struct SetArgs {
    /// The key, such as flags/checkout
    #[arg(id = "name", value_name = "KEY", value_parser = key)]
    pub(super) key: Topic,
    /// The content. Without it, or with '-', the content is read from standard input
    #[arg(allow_negative_numbers = true)]
    pub(super) content: Option<OsString>,
    /// Take the content from this file. '-' stands for standard input
    #[arg(long, short = 'f', value_name = "FILE")]
    pub(super) file: Option<PathBuf>,
    /// Use an object that is already stored in the mesh as the value
    #[arg(long, value_name = "NAME")]
    pub(super) object: Option<ObjectName>,
    /// The media type of the content, such as application/json
    #[arg(long, value_name = "TYPE", value_parser = content_type)]
    pub(super) content_type: Option<String>,
    /// Check that the content is JSON, and set its media type to application/json
    #[arg(long, conflicts_with_all = ["content_type", "object"])]
    pub(super) json: bool,
    /// The value's lifetime [default: the mesh's values.maxLifetime, which is 30d with amnesia]
    #[arg(long, value_name = "DURATION", value_parser = parse_value_ttl)]
    pub(super) ttl: Option<Duration>,
    /// Show no progress
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Keys, or prefixes such as 'flags/*'
    #[arg(default_value = "*", value_name = "KEYS", value_parser = keys)]
    pub(super) keys: Vec<TopicFilter>,
    /// The output format. JSON has a line for each key, with content of up to 64 KiB
    #[arg(long, short = 'o', value_enum, default_value = "table", value_name = "FORMAT")]
    pub(super) output: StatusFormat,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// The state at which a watch ends.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Until {
    /// The watch has received all current values
    Synced,
    /// The keys of a watched prefix are unknown until its source (the program that writes them) fills it
    Unknown,
}

/// Arguments of `overlay-daemon value watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Keys, or prefixes such as 'flags/*'
    #[arg(required = true, value_name = "KEYS", value_parser = keys)]
    pub(super) keys: Vec<TopicFilter>,
    /// Exit when the watch reaches this state
    #[arg(long, value_enum, value_name = "STATE")]
    pub(super) until: Option<Until>,
    /// Exit after this many lines about keys
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) count: Option<u64>,
    /// The output format, of which there is only one
    #[arg(long, short = 'o', value_name = "FORMAT", value_parser = ["json"], default_value = "json")]
    output: String,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value fill`.
#[derive(Debug, Args)]
pub struct FillArgs {
    /// The file with the values. '-' stands for standard input
    #[arg(default_value = "-", value_name = "FILE")]
    pub(super) input: PathBuf,
    /// The file with the values, as an option instead of the argument
    #[arg(long, short = 'f', value_name = "FILE", conflicts_with = "input")]
    pub(super) file: Option<PathBuf>,
    /// Declare that the input has all keys of this prefix, so that a missing key counts as absent instead of unknown.
    /// The prefix must be one of the mesh's values.sources
    #[arg(long, value_name = "PREFIX", value_parser = keys)]
    pub(super) complete: Option<TopicFilter>,
    #[command(flatten)]
    pub(super) values: ManyValuesArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value replace`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// The prefix, such as 'revoked/*'
    #[arg(value_name = "PREFIX", value_parser = prefix)]
    pub(super) prefix: TopicFilter,
    /// The program that prints the values, and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
    /// Allow the prefix '*', which covers every key of the mesh
    #[arg(long)]
    pub(super) all: bool,
    #[command(flatten)]
    pub(super) values: ManyValuesArgs,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The prefix, such as 'flags/*'
    #[arg(value_name = "PREFIX", value_parser = prefix)]
    pub(super) prefix: TopicFilter,
    /// Write to this file instead of standard output
    #[arg(long, short = 'o', value_name = "FILE")]
    pub(super) output: Option<PathBuf>,
    /// Show only warnings and errors
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Arguments of `overlay-daemon value restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The prefix that was saved, such as 'flags/*'
    #[arg(value_name = "PREFIX", value_parser = prefix)]
    pub(super) prefix: TopicFilter,
    /// The backup. '-' stands for standard input
    #[arg(value_name = "FILE")]
    pub(super) input: PathBuf,
    /// Allow the prefix '*', which covers every key of the mesh
    #[arg(long)]
    pub(super) all: bool,
    /// Show no progress
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// What `fill` and `replace` take.
#[derive(Debug, Args)]
pub(super) struct ManyValuesArgs {
    /// Read a value from each line, as 'value list -o json' prints them: with key, content_type, and one of data,
    /// data_base64 and object. A value with expires keeps that end
    #[arg(long, short = 'l')]
    pub(super) lines: bool,
    /// The values' lifetime [default: the mesh's values.maxLifetime, which is 30d with amnesia]
    #[arg(long, value_name = "DURATION", value_parser = parse_value_ttl)]
    pub(super) ttl: Option<Duration>,
}

fn key_to_get(text: &str) -> Result<Topic, String> {
    let hint = if text.ends_with('*') { ". For a prefix, use 'overlay-daemon value list'" } else { "" };
    key(text).map_err(|error| error + hint)
}

/// Any key can be deleted, also one that looks like a wildcard of another system.
fn key_or_prefix(text: &str) -> Result<TopicFilter, String> {
    if text.ends_with('*') { prefix(text) } else { key(text).map(|key| TopicFilter::from(&key)) }
}
