//! The answer to the admin protocol's `sessions`. Unlike the metrics, it identifies each peer and client.

use serde::{Deserialize, Serialize};

use super::object_stats::ObjectStats;
use super::readyz::Condition;
use super::volume::Volume;
use crate::values::ValueStats;

/// A daemon's report, which `overlay-daemon status` shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// [`Self::FORMAT`].
    pub format: u32,
    /// The daemon itself.
    pub daemon: DaemonReport,
    /// Whether every condition holds.
    pub ready: bool,
    /// The conditions of readiness.
    pub conditions: Vec<Condition>,
    /// Whether the daemon knows that it lacks no message.
    pub current: bool,
    /// Why the daemon is not current.
    pub doubt: Option<CauseReport>,
    /// Why it has throttled publishers in the last 30 s. The reason is `links` or `mesh`.
    pub throttling: Option<CauseReport>,
    /// The configured peers.
    pub peers: Vec<PeerReport>,
    /// The configured applications.
    #[serde(default)]
    pub applications: Vec<ApplicationReport>,
    /// The open sessions.
    pub sessions: Vec<SessionReport>,
    /// The messages that the daemon keeps.
    pub messages: MessagesReport,
    /// The objects that it keeps.
    #[serde(default)]
    pub objects: ObjectStats,
    /// The values that it keeps.
    #[serde(default)]
    pub values: ValueStats,
    /// Its memory budget.
    pub memory: MemoryReport,
}

impl Report {
    /// The version of the report. New members don't change it.
    pub const FORMAT: u32 = 1;
}

/// Who the daemon is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DaemonReport {
    /// The configured name.
    pub name: String,
    /// The SPIFFE id.
    pub identity: String,
    /// The id of this process, as 16 hexadecimal digits.
    pub incarnation: String,
    /// The version of the program.
    pub version: String,
    /// When its certificate expires, in milliseconds since 1970.
    pub certificate_expires_ms: Option<u64>,
    /// When its token for peers expires, in milliseconds since 1970.
    pub token_expires_ms: Option<u64>,
}

/// Why, and for how long, the daemon is not current or throttles its publishers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CauseReport {
    /// The cause as a word, for programs.
    pub reason: String,
    /// The cause as a sentence, for people.
    pub detail: String,
    /// For how long it has lasted.
    pub for_ms: u64,
}

/// A configured peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerReport {
    /// The configured name.
    pub name: String,
    /// The address that the daemon dials.
    pub address: String,
    /// The SPIFFE id that the peer must have.
    pub identity: String,
    /// Whether messages can be exchanged. A session alone is not enough.
    pub ready: bool,
    /// Why they can't, or soon can't.
    pub problem: Option<String>,
}

/// A configured application, with its counters since it was configured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplicationReport {
    /// The configured name.
    pub name: String,
    /// The requests a second that are reserved for the application.
    pub rps: u32,
    /// How many of its requests were admitted.
    pub requests: u64,
    /// How many were rejected, for any reason.
    pub rejected: u64,
    /// What it has published.
    pub published: Volume,
}

/// An open session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    /// The session's number in this daemon.
    pub id: u64,
    /// `peer`, `client`, `local`, or `transfer` for a peer's session for objects.
    pub kind: String,
    /// The configured name of the peer.
    pub peer: Option<String>,
    /// The name of a daemon that is not configured as a peer.
    pub daemon: Option<String>,
    /// The name of the client's application.
    pub application: Option<String>,
    /// A SPIFFE id, or `local`.
    pub identity: String,
    /// The address from which the session was dialed, if this daemon accepted it.
    pub address: Option<String>,
    /// What the session has published.
    pub published: Volume,
    /// What it has published in the last 30 to 60 s.
    pub recently_published: Volume,
    /// `idle`, `handshake`, `active`, `backoff` or `closed`.
    pub state: String,
    /// `in` or `out`.
    pub direction: String,
    /// `tcp+tls`, `quic`, `tor` or `unix`.
    pub transport: String,
    /// The key exchange: `hybrid`, `classical` or `none`.
    pub group: String,
    /// The time since the session began.
    pub age_ms: u64,
    /// The time since the last frame in either direction.
    pub idle_ms: u64,
    /// The frames that wait to be sent.
    pub queued_frames: usize,
    /// Their size.
    pub queued_bytes: usize,
    /// The number of open streams.
    pub streams: usize,
    /// The age of the message that the session's slowest subscription gets next.
    pub lag_ms: u64,
}

/// The messages that the daemon keeps, for subscribers and peers that lack them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesReport {
    /// Their number.
    pub held: usize,
    /// Their size.
    pub bytes: u64,
    /// How far back a subscriber can begin without a gap, while the daemon is current.
    pub history_ms: u64,
}

/// The daemon's memory budget, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// What is in use.
    pub used: u64,
    /// `overlay.memory_bytes`.
    pub limit: u64,
}
