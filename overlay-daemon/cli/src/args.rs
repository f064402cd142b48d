//! Arguments of `pub`, `sub` and `status`, with their help texts.

use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use overlay_formats::content_type::Form;
use overlay_formats::time::parse_duration;
use overlay_protocol::config::KeyExchange;
use overlay_protocol::identity::{SpiffeId, TenantId, Topic, TopicFilter};
use overlay_sidecar::OctetStream;

use super::size;

const PUBLISH_HELP: &str = "\
Prints the id of each accepted message (64 hexadecimal digits), one per line. A message has at most 1 MiB. If the \
daemon is busy or the connection fails, the message is repeated until --timeout. Subscribers still get it once.

Examples:
  overlay-daemon pub news hello
  overlay-daemon pub orders.new '{\"order\": 7}' --json
  overlay-daemon pub news --file report.pdf --content-type application/pdf
  date | overlay-daemon pub news
  tail -f app.log | overlay-daemon pub log.app --lines --quiet
  overlay-daemon pub news hello --connect mesh.default.svc:9500 \\
      --certificate tls.crt --key tls.key --ca ca.crt --token-file token

Exit code: 0 all messages were accepted; 1 a message was not, or there is no connection; 2 wrong usage.";

const SUBSCRIBE_HELP: &str = "\
Prints \"subscribed to TOPIC\" to standard error once the subscription is active. Messages published from then on \
are received; with --since, also earlier ones, as far as the daemon still has them.

The format raw prints the payload, followed by a newline if it does not end in one. With --count 1 and output to a \
pipe or file, it prints exactly the payload.

The format json prints one object per line, with the members topic, tenant, id, publisher, number, time, size, b3, \
and payload (text) or payload_base64 (anything else). The members origin, incarnation and sequence are for scripts \
from before there were publishers. A message with headers, such as content-type and sender, has them in headers. \
With a binary content type, or a charset that had to be converted, it always has payload_base64. Every object has \
the member format, which is 1.

{\"gap\":N,\"topic\":\"...\"} means that at least N messages were lost, or that this client read too slowly. N is 0 \
if nobody knows how many, as after a restart of the whole mesh. With --state, {\"current\":false,\"reason\":...} and \
{\"current\":true} say whether the subscription is current.

A library's publisher sends several events as one message, called a pack, whose payload is a JSON array. Each \
event is printed and counted as a message of its own. In the format json, its id is that of the pack, a dot, and \
its index from 0. Its payload, size, b3 and content-type are the event's, and the other members are the pack's.

If the connection fails, sub says so on standard error, connects again, to another daemon if the address stands for \
several, and goes on where it was interrupted. It also says when the subscription is not current, and so may lack \
messages older than 10 s, and when it is again.

A payload is printed only after its BLAKE3 was verified.

Examples:
  overlay-daemon sub news
  overlay-daemon sub 'log.*' alerts --output json | jq .payload
  overlay-daemon sub news --since 10m
  overlay-daemon sub backup --count 1 > backup.tar
  overlay-daemon sub news --count 1 --timeout 10s

Exit code: 0 after --count messages, after --timeout if there is no --count, or when the reader of the output is \
gone; 1 the daemon rejected the subscription, there was no connection at the start, or --timeout passed before \
--count messages; 2 wrong usage.";

const STATUS_HELP: &str = "\
Works only over the daemon's Unix socket, with a token that allows the action admin.

Examples:
  overlay-daemon status
  overlay-daemon status --socket /run/overlay/overlay.sock
  overlay-daemon status --output json | jq .sessions

Exit code: 0 the status was printed, whether the daemon is ready or not; 1 the daemon rejected the request, or there \
is no connection; 2 wrong usage.";

const SIDECAR_HELP: &str = "\
Applications publish with POST /topics/TOPIC and subscribe with GET /messages?topic=TOPIC, with their capability \
token in the header Authorization. GET /openapi.json describes it.

The sidecar starts without a connection, and requests wait while the mesh is unreachable. Certificate, key and CA are \
read again for each connection, so they may appear or change later.

Examples:
  overlay-daemon sidecar --socket /run/overlay/overlay.sock
  overlay-daemon sidecar --connect mesh.example.org:9500 \\
      --credentials /etc/overlay
  overlay-daemon sidecar --connect mesh.default.svc:9500 \\
      --certificate tls.crt --key tls.key --ca ca.crt \\
      --identity spiffe://overlay.local/ns/default/overlaynode/mesh
  curl --noproxy '*' -H \"Authorization: Bearer $(cat token)\" -d hello \\
      http://127.0.0.1:9580/topics/news";

/// Arguments of `overlay-daemon pub`.
#[derive(Debug, Args)]
#[command(after_long_help = PUBLISH_HELP)]
pub struct PublishArgs {
    /// The topic: 1 to 255 bytes, without control characters and '*'
    pub topic: Topic,
    /// The message. Without it, or with '-', the message is read from standard input
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    pub message: Option<String>,
    /// Publish the content of this file. '-' stands for standard input
    #[arg(long, short = 'f', value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Publish each line of the input as a message, without its LF or CRLF
    #[arg(long, short = 'l')]
    pub lines: bool,
    /// The media type of the message, such as application/json
    #[arg(long, value_name = "TYPE", value_parser = content_type)]
    pub content_type: Option<String>,
    /// Check that each message is JSON, and set its media type to application/json
    #[arg(long, conflicts_with = "content_type")]
    pub json: bool,
    /// A name that subscribers get with the message, to recognise their own
    #[arg(long, value_name = "NAME")]
    pub sender: Option<String>,
    /// The tenant: 0, a UUID, a ULID or 32 hexadecimal digits
    #[arg(long, default_value = "0")]
    pub tenant: TenantId,
    /// Do not print message ids
    #[arg(long, short = 'q')]
    pub quiet: bool,
    /// Give up if a message is not accepted within this time, such as 500ms, 10s or 5m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// The daemon.
    #[command(flatten)]
    pub target: TargetArgs,
}

/// Arguments of `overlay-daemon sub`.
#[derive(Debug, Args)]
#[command(after_long_help = SUBSCRIBE_HELP)]
pub struct SubscribeArgs {
    /// The topics, 1 to 64. 'news.*' stands for all topics that begin with 'news.'
    #[arg(required = true, num_args = 1.., value_name = "TOPIC")]
    pub topics: Vec<TopicFilter>,
    /// First replay the messages that were published within this time, such as 30s or 10m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub since: Option<Duration>,
    /// Exit after this many messages
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// The output format
    #[arg(long, short = 'o', value_enum, default_value_t = OutputFormat::Raw)]
    pub output: OutputFormat,
    /// Has no effect: packs are always unpacked
    #[arg(long, hide = true)]
    pub unpack: bool,
    /// With --output json, also print whether the subscription is current (known to be up to date): at the start and on
    /// each change
    #[arg(long)]
    pub state: bool,
    /// The tenant: 0, a UUID, a ULID or 32 hexadecimal digits
    #[arg(long, default_value = "0")]
    pub tenant: TenantId,
    /// Exit after this time, such as 500ms, 10s, 5m or 1h. With --count, it is an error if
    /// messages are still missing then
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// The daemon.
    #[command(flatten)]
    pub target: TargetArgs,
}

/// Arguments of `overlay-daemon status`.
#[derive(Debug, Args)]
#[command(after_long_help = STATUS_HELP)]
pub struct StatusArgs {
    /// The output format
    #[arg(long, short = 'o', value_enum, default_value_t = StatusFormat::Table)]
    pub output: StatusFormat,
    /// The daemon.
    #[command(flatten)]
    pub local: SocketArgs,
}

/// Arguments of `overlay-daemon sidecar`.
#[derive(Debug, Args)]
#[command(after_long_help = SIDECAR_HELP, group = clap::ArgGroup::new("target").required(true).multiple(true))]
pub struct SidecarArgs {
    /// The address at which applications reach the sidecar. Only loopback addresses are safe: tokens are sent in clear
    /// text
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9580")]
    pub listen: SocketAddr,
    /// Serve /metrics here, and nothing else
    #[arg(long, value_name = "ADDRESS:PORT", env = "OVERLAY_METRICS_LISTEN")]
    pub metrics_listen: Option<SocketAddr>,
    /// How subscribers get text that was published as application/octet-stream
    #[arg(long, value_name = "FORM", env = "OVERLAY_OCTET_STREAM", default_value = "base64")]
    pub octet_stream: OctetStream,
    /// How many Idempotency-Keys the sidecar remembers at once, each for 5 minutes. A request with a further key gets
    /// 429 [default: what fits into a quarter of its container's memory limit, at most 10000000]
    #[arg(long, value_name = "N", env = "OVERLAY_MAX_IDEMPOTENCY_KEYS")]
    pub max_idempotency_keys: Option<NonZeroUsize>,
    /// The memory that the sidecar may take, such as 64Mi, for one that shares a limit with other programs [default: the
    /// lowest limit of its cgroups]
    #[arg(long, value_name = "SIZE", env = "OVERLAY_MEMORY_LIMIT", value_parser = size::parse_memory_limit)]
    pub memory_limit: Option<NonZeroU64>,
    /// Only check that a sidecar answers at --listen: exit with 0 if it does, with 1 if not
    #[arg(long, group = "target")]
    pub probe: bool,
    /// Serve the daemon on this machine that listens on this Unix socket
    #[arg(long, value_name = "PATH", group = "target")]
    pub socket: Option<PathBuf>,
    /// The mesh.
    #[command(flatten)]
    pub remote: RemoteArgs,
}

/// Output formats of `sub`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Payloads only
    Raw,
    /// One JSON object per line
    Json,
}

/// Output formats of `status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum StatusFormat {
    /// Tables
    Table,
    /// One JSON object
    Json,
}

/// Names a daemon on this machine.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Daemon")]
pub struct SocketArgs {
    /// The daemon's Unix socket [env: OVERLAY_SOCKET] [default: /run/overlay/overlay.sock, or else the sidecar at
    /// OVERLAY_URL, or else a daemon of 'overlay-operator local'. 'status', 'members' and 'list' prefer that daemon to
    /// the sidecar]
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// File with the capability token [env: OVERLAY_TOKEN_FILE] [default: the file 'token' in the folder of the
    /// socket]
    #[arg(long, value_name = "PATH")]
    pub token_file: Option<PathBuf>,
}

/// Names a daemon on this machine or elsewhere.
#[derive(Clone, Debug, Default, Args)]
pub struct TargetArgs {
    /// On this machine.
    #[command(flatten)]
    pub local: SocketArgs,
    /// Elsewhere.
    #[command(flatten)]
    pub remote: RemoteArgs,
}

/// Names a daemon elsewhere.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Daemon on another machine (TLS)")]
pub struct RemoteArgs {
    /// The daemon's address. Needs --credentials, or else --certificate, --key and --ca. May be given several times,
    /// for the daemons of a mesh
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "socket", requires_all = ["certificate", "key", "ca"],
          value_parser = address, group = "target")]
    pub connect: Vec<String>,
    /// Folder with the files of a client's Secret: tls.crt, tls.key, ca.crt and token. They may be replaced at any time
    #[arg(long, value_name = "FOLDER", requires = "connect", conflicts_with_all = ["socket", "certificate", "key", "ca"])]
    pub credentials: Option<PathBuf>,
    /// Use QUIC instead of TCP
    #[arg(long, requires = "connect")]
    pub quic: bool,
    /// PEM file with the client certificate, followed by any intermediate certificates
    #[arg(long, value_name = "PATH", requires = "connect")]
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of the certificate
    #[arg(long, value_name = "PATH", requires = "connect")]
    pub key: Option<PathBuf>,
    /// PEM file with the CA certificates that the daemon's certificate must chain to
    #[arg(long, value_name = "PATH", requires = "connect")]
    pub ca: Option<PathBuf>,
    /// The identity that the daemon must have, or a prefix of it in whole path segments [default:
    /// the audience of the token; a sidecar needs this unless it has --credentials]
    #[arg(long, value_name = "SPIFFE-ID", requires = "connect")]
    pub identity: Option<SpiffeId>,
    /// The key exchange [default: require-hybrid]
    #[arg(long, value_name = "POLICY", value_enum, requires = "connect")]
    pub key_exchange: Option<KeyExchangePolicy>,
}

/// Values of `--key-exchange`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KeyExchangePolicy {
    /// X25519MLKEM768 only (post-quantum)
    RequireHybrid,
    /// X25519MLKEM768 if possible, else X25519
    PreferHybrid,
    /// X25519 only
    Classical,
}

impl From<KeyExchangePolicy> for KeyExchange {
    fn from(policy: KeyExchangePolicy) -> Self {
        match policy {
            KeyExchangePolicy::RequireHybrid => Self::RequireHybrid,
            KeyExchangePolicy::PreferHybrid => Self::PreferHybrid,
            KeyExchangePolicy::Classical => Self::Classical,
        }
    }
}

pub(super) fn content_type(text: &str) -> Result<String, &'static str> {
    Form::of(text).map(|_| text.to_owned()).ok_or("must be a media type, such as application/json")
}

/// Validates `HOST:PORT`. An IPv6 address must be in brackets.
fn address(text: &str) -> Result<String, String> {
    let port = |port: &str| port.bytes().all(|b| b.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port > 0);
    match text.rsplit_once(':') {
        Some((host, number)) if !host.is_empty() && port(number) && (host.starts_with('[') || !host.contains(':')) => {
            Ok(text.to_owned())
        }
        _ => Err("must be HOST:PORT, such as mesh.default.svc:9500 or [::1]:9500".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::Command;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(subcommand)]
        command: Command,
    }

    fn parse(line: &str) -> Result<Command, clap::Error> {
        Cli::try_parse_from(std::iter::once("overlay-daemon").chain(line.split_whitespace())).map(|cli| cli.command)
    }

    #[test]
    fn correct_usage_is_accepted() {
        for line in [
            "pub news hello",
            "pub news -",
            "pub news - --lines",
            "pub news -5",
            "pub news",
            "pub news --lines",
            "pub news --file f --lines -q --timeout 1m",
            "pub news hi --tenant 01ARZ3NDEKTSV4RRFFQ69G5FAV --socket s --token-file t",
            "pub news hi --connect h:1 --certificate c --key k --ca a",
            "pub news hi --connect [::1]:9500 --certificate c --key k --ca a",
            "pub news hi --connect h:1 --certificate c --key k --ca a --token-file t --key-exchange classical \
             --identity spiffe://overlay.local/ns/default/overlaynode/mesh",
            "sub news",
            "sub a b.* c -n 3 -o json --timeout 500ms --since 10m",
            "status",
            "status -o json --socket s",
            "sidecar --socket s",
            "sidecar --connect h:1 --credentials d",
            "value follow k p --connect h:1 --credentials d",
            "sidecar --probe --listen 127.0.0.1:80",
            "sidecar --connect a:1 --connect b:1 --certificate c --key k --ca a --identity spiffe://o/ns/a/overlaynode/m",
        ] {
            assert!(parse(line).is_ok(), "{line}: {}", parse(line).unwrap_err());
        }
    }

    /// The message names what is wrong.
    #[test]
    fn wrong_usage_is_rejected() {
        let long = format!("pub {} x", "t".repeat(256));
        for (line, part) in [
            ("pub", "<TOPIC>"),
            ("pub new* x", "'*'"),
            (long.as_str(), "1 to 255 bytes"),
            ("pub news x --file f", "--file"),
            ("pub news x --tenant 7", "UUID"),
            ("pub news x --content-type json", "application/json"),
            ("pub news 7 --json --content-type text/plain", "--json"),
            ("value set k --json --content-type text/plain", "--json"),
            ("pub news x --timeout 0", "--timeout"),
            ("pub news x --connect h:1", "--certificate"),
            ("pub news x --connect h:1 --certificate c --key k", "--ca"),
            ("pub news x --certificate c", "--connect"),
            ("pub news x --connect h:1 --certificate c --key k --ca a --socket s", "--socket"),
            ("pub news x --connect h:1 --certificate c --key k --ca a --identity mesh", "spiffe://"),
            ("pub news x --connect nonsense --certificate c --key k --ca a", "HOST:PORT"),
            ("pub news x --connect h:70000 --certificate c --key k --ca a", "HOST:PORT"),
            ("pub news x --connect ::1:9500 --certificate c --key k --ca a", "HOST:PORT"),
            ("sub", "<TOPIC>"),
            ("sub news --count 0", "--count"),
            ("sub news --output xml", "--output"),
            ("sub news --timeout 5", "500ms"),
            ("sub news --timeout 0s", "1ms"),
            ("sub news --since 366d", "from 1ms to 365d"),
            ("value set k v --ttl 400d", "values.maxLifetime"),
            ("sidecar", "--connect"),
            ("sidecar --credentials d", "--connect"),
            ("sidecar --credentials d --socket s", "--socket"),
            ("sidecar --connect h:1 --credentials d --key k", "--key"),
            ("sidecar --connect h:1 --certificate c --key k --ca a --listen 80", "--listen"),
            ("status --connect h:1", "--connect"),
            ("status --output yaml", "--output"),
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
            assert!(error.to_string().contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn clap_accepts_the_definition() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }
}
