//! The engine runs on a thread of its own, and shares no state with the `Daemon`. These types are all that passes between
//! the two: events in, and commands, warnings and statistics out.

use bytes::Bytes;
use overlay_protocol::config::ObjectLimits;
use overlay_protocol::identity::{Incarnation, TenantId};
use overlay_protocol::object::ObjectName;
use overlay_protocol::rejection::Rejection;

use crate::failure_domain::{Exclusions, Proximity};

/// A stream of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// The number of the session.
    pub session: u64,
    /// The number of the stream within it.
    pub corr_id: u64,
}

/// What a stream is for. The `Daemon` has checked that its token allows that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The stream leads to a peer.
    PeerStream {
        /// The peer's process.
        daemon: Incarnation,
        /// Whether the peer shares this daemon's Kubernetes node or zone.
        proximity: Proximity,
    },
    /// A client stores an object.
    Put(overlay_protocol::control::Put),
    /// A client stores an object that a value is about to name.
    Upload(overlay_protocol::control::Put),
    /// A client asks that an existing object be kept, since a value is about to name it.
    Claim(ObjectName),
    /// A client reads an object.
    Get(ObjectName),
    /// A client asks whether any daemon has a whole copy of an object.
    Has(ObjectName),
    /// A client removes an object from all daemons.
    Remove(ObjectName),
    /// A client asks that an object be kept for at least this many milliseconds from now.
    Extend(ObjectName, u64),
    /// A client asks how large an object may be here now.
    Capacity,
    /// A client asks how many bytes of further objects fit here now, in all.
    Space,
    /// An administrator asks for a list of this daemon's copies.
    List,
}

/// The configured peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    /// How many there are. If there are any, an object is accepted only once one of them has it too.
    pub count: usize,
    /// Where that peer must not be.
    pub exclusions: Exclusions,
    /// Whether one of them has no session. The peer streams don't show that, since a former peer's stream may still be
    /// open.
    pub is_any_missing: bool,
    /// Whether two daemons of the mesh may be out of reach, and so both keepers of an object.
    pub may_be_partitioned: bool,
}

/// The arrival of a value that names an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Naming {
    /// The tenant of the value and the object.
    pub tenant: TenantId,
    /// The object.
    pub name: ObjectName,
    /// Tells this arrival from all others at this daemon.
    pub number: u64,
}

/// What the `Daemon` tells the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A stream is open.
    Opened(StreamId, TenantId, Purpose),
    /// A record has arrived on a stream.
    Record(StreamId, Bytes),
    /// A stream is closed.
    Closed(StreamId),
    /// The configuration has changed.
    Limits(ObjectLimits),
    /// The peers have changed.
    Peers(Peers),
    /// Values that name objects have arrived.
    Named(Vec<Naming>),
    /// No value names these objects any more.
    Unnamed(Vec<(TenantId, ObjectName)>),
    /// Writes that named these objects have lost against later ones, so no other daemon will see their values.
    Superseded(Vec<(TenantId, ObjectName)>),
    /// The daemon has the values of the mesh, for the first time since its start.
    ValuesLoaded,
    /// The daemon is about to stop.
    Drain,
}

/// What the engine asks the `Daemon` to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Send a record.
    Send(StreamId, Bytes),
    /// End a stream with 200 and this record.
    Finish(StreamId, Bytes),
    /// End a stream with a rejection, and this text after its message.
    Reject(StreamId, Rejection, String),
}

/// A problem for the log. No warning contains the name of an object, since the name is all that it takes to read it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    /// A peer sent a false piece.
    #[error("the peer with the incarnation {} sent a false piece of an object, and isn't asked again", String::from(*.0))]
    FalsePiece(Incarnation),
    /// The disk failed, or returned other bytes than were written.
    #[error("storage.path: dropped an object: {0}")]
    Disk(String),
    /// The volume has less room than the configuration says.
    #[error("storage.path: no room for an object, although storage.size_bytes has it: {0}")]
    VolumeFull(String),
    /// A manifest could not be written.
    #[error("storage.path: cannot write the manifest of an object, so this daemon promises nothing new for it: {0}")]
    NotSaved(String),
    /// A peer has stopped before it could hand its objects over.
    #[error("a peer has stopped with the only copy of {0} objects: they are lost, unless it returns with its disk")]
    Abandoned(u32),
}
