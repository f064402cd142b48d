//! Arguments of the commands for objects, with their help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use overlay_client::{ObjectName, TenantId};
use overlay_formats::time::{parse_duration, parse_ttl};

use crate::args::{StatusFormat, TargetArgs, content_type};

const PUT_HELP: &str = "\
Prints the object's name once two daemons have all of it. With several files, each line also has the file's path. \
The name is 'b3:' and the BLAKE3 of the bytes: the same bytes have the same name, and putting them again can only \
lengthen their lifetime. 'extend' does that without an upload.

If the daemon fails on the way, a file is sent again. Standard input can't be: repeat the command. It may pause for \
a minute at most.

Examples:
  overlay-daemon put model.bin
  overlay-daemon put rules/*.json --content-type application/json --ttl 7d
  tar chf - assets | overlay-daemon put -
  name=$(overlay-daemon put model.bin) && overlay-daemon pub models $name

Exit code: 0 all objects are kept; 1 one is not, or there is no connection; 2 wrong usage.";

const GET_HELP: &str = "\
Every byte is verified against the name before it is written. If the connection fails, get goes on where it was. A \
file changes only once the object is whole, and keeps its owner and permissions.

Examples:
  overlay-daemon get $name > model.bin
  overlay-daemon get $name -o model.bin
  overlay-daemon get $first $second --output-dir models

Exit code: 0 all objects were written, or the reader of the output is gone; 1 one was not, or there is no \
connection; 2 wrong usage.";

pub(crate) const HAS_HELP: &str = "\
Prints name, size in bytes, end of the lifetime and content type, and fetches nothing. While a daemon of the mesh is \
missing, it takes 5 s to say that an object does not exist.

Exit code: 0 all objects exist; 1 one does not, or there is no connection; 2 wrong usage.";

const EXTEND_HELP: &str = "\
Extends the lifetime of objects without uploading them again, and never shortens a lifetime. Prints what 'has' prints, \
once the daemons that keep the object have confirmed the new lifetime. Needs a token that allows putting objects.

Example:
  overlay-daemon extend $name --ttl 7d

Exit code: 0 all objects are kept for that long; 1 one is not, or there is no connection; 2 wrong usage.";

const LIST_HELP: &str = "\
Lists the objects of one daemon and tenant, the largest first. An object is 'kept' if this daemon and a second one \
store it for its lifetime, and 'unpaired' if no second daemon does. Both kinds use the daemon's capacity until they \
expire or are removed. A 'cached' object is a copy that the daemon evicts as needed. The column USED-BY, or \
used_by_value in JSON, marks the content of a value: delete its key instead of removing it. The command needs a token that \
allows the action admin and getting objects, such as the token beside the daemon's socket.

Example:
  kubectl exec mesh-0 -- overlay-daemon list

Exit code: 0 the list was printed; 1 the daemon rejected the request, or there is no connection; 2 wrong usage.";

const REMOVE_HELP: &str = "\
Needs a token that allows putting objects. The same bytes may be put again afterwards. An object that a value uses \
can't be removed: set or delete its key first.

Exit code: 0 all objects were removed; 1 one did not exist, a value uses it, or there is no connection; 2 wrong usage.";

/// Parses the name of an object. For text that looks like a key, the error suggests this command of `value`.
fn object_name(text: &str, value_command: &str) -> Result<ObjectName, String> {
    text.parse::<ObjectName>().map_err(|error| {
        let is_like_hash =
            text.trim().to_ascii_lowercase().starts_with("b3:") || text.chars().all(|c| c.is_ascii_hexdigit());
        if is_like_hash {
            error.to_string()
        } else {
            format!("{error}. For a key, use 'overlay-daemon value {value_command}'")
        }
    })
}

fn refuse_keys(_: &str) -> Result<String, &'static str> {
    Err("this command lists objects, and takes no argument. For keys, use 'overlay-daemon value list'")
}

/// Arguments of `overlay-daemon put`.
#[derive(Debug, Args)]
#[command(after_long_help = PUT_HELP)]
pub struct PutArgs {
    /// The files. '-' stands for standard input
    #[arg(required_unless_present = "file", value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// One file, as an option instead of the argument
    #[arg(long, short = 'f', value_name = "FILE", conflicts_with = "files")]
    pub file: Option<PathBuf>,
    /// How long the objects are kept, 1s to 30d [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
    /// The media type of the objects, such as application/json
    #[arg(long, value_name = "TYPE", value_parser = content_type)]
    pub content_type: Option<String>,
    /// Show no progress
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// The daemon.
    #[command(flatten)]
    pub common: ObjectArgs,
}

/// Arguments of `overlay-daemon get`.
#[derive(Debug, Args)]
#[command(after_long_help = GET_HELP)]
pub struct GetArgs {
    /// The objects: 'b3:' and 64 hexadecimal digits. Several need --output-dir
    #[arg(required = true, value_name = "NAME", value_parser = |text: &str| object_name(text, "get"))]
    pub names: Vec<ObjectName>,
    /// Write to this file instead of standard output. It appears, or is replaced, only once it is whole
    #[arg(long, short = 'o', value_name = "FILE", conflicts_with = "output_dir")]
    pub output: Option<PathBuf>,
    /// Write each object to a file in this folder. The file has the object's name without 'b3:'
    #[arg(long, value_name = "FOLDER")]
    pub output_dir: Option<PathBuf>,
    /// Show no progress
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// The daemon.
    #[command(flatten)]
    pub common: ObjectArgs,
}

/// Arguments of `overlay-daemon has`.
#[derive(Debug, Args)]
pub struct HasArgs {
    /// The objects: 'b3:' and 64 hexadecimal digits
    #[arg(required = true, value_name = "NAME", value_parser = |text: &str| object_name(text, "get"))]
    pub names: Vec<ObjectName>,
    /// The output format, for one line each
    #[arg(long, short = 'o', value_enum, default_value_t = StatusFormat::Table)]
    pub output: StatusFormat,
    /// The daemon.
    #[command(flatten)]
    pub common: ObjectArgs,
}

/// Arguments of `overlay-daemon extend`.
#[derive(Debug, Args)]
#[command(after_long_help = EXTEND_HELP)]
pub struct ExtendArgs {
    /// The objects.
    #[command(flatten)]
    pub objects: HasArgs,
    /// How long the objects are kept from now on, 1s to 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub ttl: Duration,
}

/// Arguments of `overlay-daemon list`.
#[derive(Debug, Args)]
#[command(after_long_help = LIST_HELP)]
pub struct ListArgs {
    /// Exists only to refuse keys with a hint.
    #[arg(hide = true, value_name = "KEYS", value_parser = refuse_keys)]
    keys: Vec<String>,
    /// The output format. JSON has one line for each object
    #[arg(long, short = 'o', value_enum, default_value_t = StatusFormat::Table)]
    pub output: StatusFormat,
    /// The daemon.
    #[command(flatten)]
    pub common: ObjectArgs,
}

/// Arguments of `overlay-daemon remove`.
#[derive(Debug, Args)]
#[command(after_long_help = REMOVE_HELP)]
pub struct RemoveArgs {
    /// The objects: 'b3:' and 64 hexadecimal digits
    #[arg(required = true, value_name = "NAME", value_parser = |text: &str| object_name(text, "delete"))]
    pub names: Vec<ObjectName>,
    /// The daemon.
    #[command(flatten)]
    pub common: ObjectArgs,
}

/// Arguments of all these commands.
#[derive(Debug, Args)]
pub struct ObjectArgs {
    /// The tenant: 0, a UUID, a ULID or 32 hexadecimal digits
    #[arg(long, default_value = "0")]
    pub tenant: TenantId,
    /// Give up if no daemon is available for this time. A transfer that makes progress may take longer
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// The daemon.
    #[command(flatten)]
    pub target: TargetArgs,
}
