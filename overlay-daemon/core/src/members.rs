//! The mesh as one daemon sees it. This is the JSON of `overlay-daemon members`, so scripts depend on its names.

use overlay_protocol::identity::Incarnation;
use serde::{Deserialize, Serialize};

/// The answer to the admin protocol's `members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshView {
    /// The version of this format. New fields don't change it.
    pub format: u32,
    /// The name of the daemon whose view this is.
    pub daemon: String,
    /// Its cap, in frames a second to each peer.
    pub burst_frames: u32,
    /// Whether it follows the rule for zones, because of its own peers file or that of another daemon.
    #[serde(default)]
    pub excludes_own_zone: bool,
    /// All daemons, this one included.
    pub members: Vec<Member>,
    /// Its link to each configured peer.
    pub links: Vec<OwnLink>,
}

/// Identifies a daemon across its restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberName {
    /// None if no daemon has told it.
    pub name: Option<String>,
    /// The hash of the name, as 16 hexadecimal digits.
    pub id: String,
}

/// A daemon of the mesh. None stands for what it does not tell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Who it is.
    #[serde(flatten)]
    pub name: MemberName,
    /// Its process.
    pub incarnation: Option<Incarnation>,
    /// Its zone. That of an unreachable daemon is the last known one.
    pub zone: Option<String>,
    /// Whether it is reachable.
    pub status: MemberStatus,
    /// Whether it has lately failed to keep up with the publishers.
    pub lagging: Option<bool>,
    /// Whether it has lately throttled its publishers.
    pub throttling: Option<bool>,
    /// Whether another running daemon has its name.
    pub duplicate: bool,
    /// What keeps it from serving its clients. Only the daemon whose view this is tells that.
    pub troubles: Option<Vec<Trouble>>,
    /// Its peers. Those of an unreachable daemon are the last known ones.
    pub peers: Vec<MemberLink>,
}

/// What can keep a running daemon from serving its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trouble {
    /// It rejects writes, because it is overloaded.
    Shedding,
    /// It has no capacity for another key, or for a value of the largest size.
    ValuesFull,
    /// It refuses writes of values, because its clock is far from those of its peers.
    WrongClock,
    /// It may lack messages or values.
    NotCurrent,
    /// A condition of its readiness fails.
    Unready,
    /// One that a later version has added.
    #[serde(other)]
    Other,
}

/// Whether a daemon is reachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberStatus {
    /// A chain of working links leads to it.
    Alive,
    /// It is reachable, and is stopping.
    Leaving,
    /// It has stopped in good order, and is still somebody's peer.
    Left,
    /// It has crashed, is cut off, or has never started.
    Unreachable,
    /// A status that this version does not know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A link, as the daemon at one end reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLink {
    /// The daemon at the other end.
    #[serde(flatten)]
    pub peer: MemberName,
    /// Whether it works now.
    pub state: LinkState,
    /// What has lately been wrong with it. None if the daemon does not tell.
    pub problems: Option<Vec<LinkProblem>>,
}

/// Whether a link works, from the worst to the best that is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// There is no session.
    Down,
    /// There is a session, but one end does not answer, or rejects gossip.
    Silent,
    /// Both ends rely on it.
    Up,
    /// The daemon is unreachable.
    #[default]
    #[serde(other)]
    Unknown,
}

/// What can be wrong with a link that works. The value is its bit on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkProblem {
    /// It has repeatedly fallen silent.
    MissesPings = 1,
    /// Pings have repeatedly taken much longer than the fastest one.
    LatePings = 2,
    /// The daemon sends about as many frames as its cap allows.
    AtCap = 4,
}

impl LinkProblem {
    pub(crate) fn from_bits(bits: u8) -> Vec<Self> {
        [Self::MissesPings, Self::LatePings, Self::AtCap]
            .into_iter()
            .filter(|problem| bits & *problem as u8 != 0)
            .collect()
    }
}

/// What a daemon measures on one of its own links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLink {
    /// The peer's name.
    pub name: String,
    /// Whether it works now.
    pub state: LinkState,
    /// The transport of the session, or else the configured one.
    pub transport: String,
    /// How long the last ping of the session took, including its time in queues.
    pub round_trip_ms: Option<u64>,
    /// None until a session has been measured for a second.
    pub traffic: Option<Traffic>,
    /// How often it has fallen silent in the last five minutes.
    pub missed_pings: usize,
    /// Why no messages can be exchanged.
    pub error: Option<String>,
}

/// The gossip on a link in the last five seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// To the peer, before compression and encryption.
    pub sent_bytes_per_second: u64,
    /// From the peer.
    pub received_bytes_per_second: u64,
    /// How much of the cap was used.
    pub cap_percent: u8,
}
