//! Arguments of the commands for files, with their help texts.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use overlay_client::{ObjectName, TenantId, Topic, TopicFilter};
use overlay_files::follower::NotifyUrl;
use overlay_files::source::Exclude;
use overlay_files::target::TemplateHash;
use overlay_formats::time::{parse_duration, parse_value_ttl};
use overlay_formats::value_json::keys;

use super::entries::{Entries, Entry, Takeovers, entries};
use super::parse::{content_name, follower_name, mode, one_key, report_ttl, script};
use crate::args::{StatusFormat, TargetArgs};
use crate::size;

const SYNC_HELP: &str = "\
A key takes a file, or a folder as one archive, which followers switch at once. A prefix takes a folder, with a key \
for each file, and loses its other keys. Links are followed, but one that leads out of its Git checkout is refused. \
'.git', 'lost+found', editors' swap and lock files, and names that begin with '..' are left out. \
Large content that has not changed is not uploaded again.

If you sync to a single key, the command prints the hash of the version, which you can pass to 'value status \
--content'.

Examples:
  overlay-daemon value sync ./conf edge/conf
  overlay-daemon value sync ./flags 'flags/*' --watch --exclude '*.md'

Exit code: 0 the keys are set, or --watch was stopped; 1 they are not, or may not be; 2 wrong usage.";

const FOLLOW_HELP: &str = "\
A version appears whole or not at all. The last good version stays if the next one is refused, if the key is absent or \
unknown, if the mesh is unreachable, or if the volume is full. Files that somebody changes or deletes are restored.

The commands run in /bin/sh. They get OVERLAY_KEY, OVERLAY_PATH and OVERLAY_CONTENT, and the check also \
OVERLAY_CANDIDATE. The exit code 75 asks for another attempt, and any other but 0 refuses the version. 'value \
status' shows the end of their output.

Examples:
  overlay-daemon value follow edge/conf /etc/nginx/live --once
  overlay-daemon value follow edge/conf /etc/nginx/live \\
      --check 'nginx -t -c $OVERLAY_CANDIDATE/nginx.conf' \\
      --exec 'nginx -s reload'
  overlay-daemon value follow conf/prometheus /etc/prometheus \\
      --notify http://localhost:9090/-/reload
  overlay-daemon value follow \\
      --entries '[{\"key\": \"a\", \"path\": \"/a/\"}, {\"key\": \"b\", \"path\": \"/b/\"}]'

Exit code: 0 it was stopped, --once has the key's version, or --present has any version; 75 --once can't get the key's \
current version, and leaves files that may be old; 1 a path or the token can't be used, the version of --once is \
refused, or --once or --present has no files; 2 wrong usage.";

const STATUS_HELP: &str = "\
A follower is a 'value follow' process, which keeps files equal to a key. It counts as applied once it has reported \
that it has applied the key's latest write. A follower that was killed is shown until its last report expires, by \
default for up to 60 s. If --wait has seen a follower lag behind, it goes on waiting for that follower even after the \
report expires. To notice a follower that was already missing when the wait began, pass --expect. The token needs \
permission to read the key and '.overlay/reports/*'.

Examples:
  overlay-daemon value status edge/conf
  content=$(overlay-daemon value sync ./conf edge/conf) &&
      overlay-daemon value status edge/conf --wait --expect 12 \\
      --content \"$content\"

Exit code: 0 the status is shown or, with --wait, all followers have applied the version; 1 there is no connection, \
the command has timed out or, with --wait, a follower has refused the version; 2 wrong usage.";

/// The commands of `overlay-daemon value` for files.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant)] // parsed once per process
pub enum FileCommand {
    /// Make a key equal to a file or folder, or a prefix equal to the files of a folder
    #[command(after_long_help = SYNC_HELP)]
    Sync(SyncArgs),
    /// Keep a file or folder equal to a key
    #[command(after_long_help = FOLLOW_HELP)]
    Follow(FollowArgs),
    /// Show which followers ('value follow' processes) have applied a key's current version
    #[command(after_long_help = STATUS_HELP)]
    Status(StatusArgs),
}

/// The mesh of a command for files.
#[derive(Debug, Args)]
pub(super) struct MeshArgs {
    /// The tenant: 0, a UUID, a ULID or 32 hexadecimal digits
    #[arg(long, default_value = "0", value_name = "TENANT")]
    pub(super) tenant: TenantId,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

/// Arguments of `overlay-daemon value sync`.
#[derive(Debug, Args)]
pub struct SyncArgs {
    /// The file or folder
    #[arg(value_name = "PATH")]
    pub(super) path: PathBuf,
    /// The key, or a prefix such as 'flags/*'
    #[arg(value_name = "KEYS", value_parser = keys)]
    pub(super) keys: TopicFilter,
    /// Keep running, and sync again after each change, after the mesh has lost its data, and before the values expire.
    /// The token must also allow reading the keys
    #[arg(long, short = 'w')]
    pub(super) watch: bool,
    /// Leave out what matches this pattern, as in .gitignore: '*.bak', '/LICENSE' or 'drafts/'. With '!' in front, keep
    /// it. May be repeated
    #[arg(long, value_name = "PATTERN")]
    pub(super) exclude: Vec<Exclude>,
    /// How long to wait for a program to close a file that it writes. The sync then fails, while --watch warns and goes
    /// on waiting. With --watch, it is at most a quarter of --ttl. 0s syncs open files as they are [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = overlay_process::duration::parse_any)]
    pub(super) writer_timeout: Option<Duration>,
    /// Accept files that other users can't read, although their copies may be readable. See --mode of 'value follow'
    #[arg(long)]
    pub(super) allow_private: bool,
    /// Accept a folder that is missing or has no files
    #[arg(long)]
    pub(super) allow_empty: bool,
    /// Allow the prefix '*', which covers every key of the mesh
    #[arg(long)]
    pub(super) all: bool,
    /// The values' lifetime [default: the mesh's values.maxLifetime, which is 30d with amnesia]
    #[arg(long, value_name = "DURATION", value_parser = parse_value_ttl)]
    pub(super) ttl: Option<Duration>,
    /// How long to try while no daemon can answer. With --watch, another attempt follows
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    /// Show only warnings and errors
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) mesh: MeshArgs,
}

/// Arguments of `overlay-daemon value follow`.
#[derive(Debug, Args)]
pub struct FollowArgs {
    /// The key, such as edge/conf
    #[arg(id = "followed", value_name = "KEY", value_parser = one_key, required_unless_present = "entries")]
    pub(super) key: Option<Topic>,
    /// The file or folder to write. If it is a folder and the key's value is a single file, that file is named after
    /// the last part of the key
    #[arg(value_name = "PATH", required_unless_present = "entries")]
    path: Option<PathBuf>,
    /// Follow several keys, in place of KEY and PATH: an array of objects with "key" and "path", and optionally "notify",
    /// "signal", "maxSize", "mode", "keepPrevious" and "optional"
    #[arg(long, value_name = "JSON", value_parser = entries, conflicts_with_all = ["followed", "path"])]
    pub(super) entries: Option<Entries>,
    /// The pod's own volumes that the entries replace. Admission sets it
    #[arg(long, env = "OVERLAY_TAKEOVERS", value_name = "JSON", value_parser = Takeovers::parse, hide = true)]
    takeovers: Option<Takeovers>,
    /// The hash of the pod's template in a Deployment. Admission sets it
    #[arg(long, env = "OVERLAY_POD_TEMPLATE_HASH", value_name = "HASH", hide = true)]
    pod_template_hash: Option<String>,
    /// The hash of the pod's template in a StatefulSet or a DaemonSet. Admission sets it
    #[arg(long, env = "OVERLAY_CONTROLLER_REVISION_HASH", value_name = "HASH", hide = true)]
    controller_revision_hash: Option<String>,
    /// Only check the disk, as a startup probe: succeed if each path that is not optional has a complete version of its
    /// files
    #[arg(long, conflicts_with = "once")]
    pub(super) present: bool,
    /// A shell command that checks each new version before it is installed. It finds the version at $OVERLAY_CANDIDATE,
    /// and refuses it by failing
    #[arg(long, value_name = "COMMAND", value_parser = script)]
    pub(super) check: Option<String>,
    /// A shell command that tells the program of a new version. If it fails, the last good version is put back
    #[arg(long, value_name = "COMMAND", value_parser = script)]
    pub(super) exec: Option<String>,
    /// A URL on loopback that gets a POST for each new version, in place of --exec
    #[arg(long, value_name = "URL", conflicts_with = "exec")]
    pub(super) notify: Option<NotifyUrl>,
    /// How long --check, --exec and --notify may each take
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) command_timeout: Duration,
    /// Exit once the key's version is on the disk. With files of an earlier run, don't wait for a mesh that has no
    /// current value, but exit with 75
    #[arg(long)]
    pub(super) once: bool,
    /// How long --once waits [default: without a limit]
    #[arg(long, requires = "once", value_name = "DURATION", value_parser = parse_duration)]
    pub(super) timeout: Option<Duration>,
    /// Refuse a version whose files are together larger than this size
    #[arg(long, default_value = "1Gi", value_name = "SIZE", value_parser = size::parse)]
    pub(super) max_size: u64,
    /// Refuse a version that has more than this number of files and folders
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    pub(super) max_files: u64,
    /// The mode of the files, such as 640 [default: that of the file which is replaced, or else 644]
    #[arg(long, value_name = "MODE", value_parser = mode)]
    pub(super) mode: Option<u32>,
    /// Whether a folder keeps its previous version for slow readers. Programs that watch a file or read the whole folder
    /// need false [default: true above 1 MiB]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) keep_previous: Option<bool>,
    /// Keep the next and the last good version below this folder, which the program must not read [default: beside the
    /// program's folder]
    #[arg(long, value_name = "FOLDER")]
    pub(super) state_dir: Option<PathBuf>,
    /// The follower's name in 'value status' [default: the host's name, which in a pod is the pod's]
    #[arg(long, value_name = "NAME", value_parser = follower_name)]
    pub(super) name: Option<String>,
    /// For how long 'value status' counts this follower after it was killed. It reports two or three times in that time
    #[arg(long, default_value = "60s", value_name = "DURATION", value_parser = report_ttl)]
    pub(super) report_ttl: Duration,
    /// Show only warnings and errors
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) mesh: MeshArgs,
}

impl FollowArgs {
    /// What is followed: `--entries`, or `KEY` and `PATH`.
    pub(super) fn entries(&self) -> Vec<Entry> {
        if let Some(Entries(entries)) = &self.entries {
            let mut entries = entries.clone();
            if let Some(takeovers) = &self.takeovers {
                let mut labels = self.pod_template_hash.iter().chain(&self.controller_revision_hash);
                takeovers.apply(&mut entries, labels.find_map(|label| TemplateHash::of(label)));
            }
            return entries;
        }
        let entry = |(key, path)| Entry {
            key,
            path,
            reload: None,
            max_size: None,
            mode: None,
            keep_previous: None,
            is_optional: false,
            own_volume: None,
        };
        self.key.clone().zip(self.path.clone()).map(entry).into_iter().collect()
    }
}

/// Arguments of `overlay-daemon value status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The key, such as edge/conf
    #[arg(id = "followed", value_name = "KEY", value_parser = one_key)]
    pub(super) key: Topic,
    /// Wait until all followers ('value follow' processes) have applied the key's current version, or until one of them
    /// refuses it. At least one follower must report
    #[arg(long, short = 'w')]
    pub(super) wait: bool,
    /// With --wait, keep waiting until at least this number of followers have applied the version
    #[arg(long, requires = "wait", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) expect: Option<u32>,
    /// With --wait, wait until the key has this version and the followers have applied it. NAME is the version's hash,
    /// which 'value sync' prints
    #[arg(long, requires = "wait", value_name = "NAME", value_parser = content_name)]
    pub(super) content: Option<ObjectName>,
    /// When to give up [default: 5m with --wait, else 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) timeout: Option<Duration>,
    /// The output format. With --wait, the table is left out, and only its summary is shown
    #[arg(long, short = 'o', value_enum, default_value = "table", value_name = "FORMAT")]
    pub(super) output: StatusFormat,
    #[command(flatten)]
    pub(super) mesh: MeshArgs,
}
