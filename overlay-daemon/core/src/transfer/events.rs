//! What the engine exchanges with the daemon around it.

use bytes::Bytes;

use crate::config::ObjectLimits;
use crate::identity::{Incarnation, TenantId};
use crate::object::ObjectName;
use crate::status::Rejection;

/// An object of a tenant. The same bytes in another tenant are another object.
pub(super) type Key = (TenantId, ObjectName);

/// A stream of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// The number of the session.
    pub session: u64,
    /// The number of the stream within it.
    pub corr_id: u64,
}

/// What a stream is for. Its token allows that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It is the link to a peer.
    Link {
        /// Its process.
        daemon: Incarnation,
        /// Whether it runs on this daemon's own node.
        shares_node: bool,
        /// Whether it has version 0.4 or a later one.
        knows_leases: bool,
    },
    /// A client stores an object.
    Put(crate::control::Put),
    /// A client stores one that a value is about to name.
    Upload(crate::control::Put),
    /// A client has one kept, since a value is about to name it.
    Claim(ObjectName),
    /// A client reads one.
    Get(ObjectName),
    /// A client asks whether any daemon has all of one.
    Has(ObjectName),
    /// A client removes one from all daemons.
    Remove(ObjectName),
    /// A client has one kept for so many milliseconds more.
    Extend(ObjectName, u64),
    /// A client asks how large an object may be here now.
    Capacity,
    /// An administrator asks what takes the capacity.
    List,
}

/// The configured peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Peers {
    /// How many there are. With any, an object is accepted only when one of them has it.
    pub count: usize,
    /// Whether a peer on this daemon's own node is not enough for that.
    pub excludes_own_node: bool,
    /// Whether one of them has no session. The links don't show that, since a former peer's link may still be open.
    pub is_any_missing: bool,
}

/// The arrival of a value that names an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Naming {
    /// The tenant of both.
    pub tenant: TenantId,
    /// The object.
    pub name: ObjectName,
    /// Tells this arrival from all others at this daemon.
    pub number: u64,
}

impl Naming {
    pub(crate) fn key(self) -> (TenantId, ObjectName) {
        (self.tenant, self.name)
    }
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A stream is open.
    Opened(StreamId, TenantId, Purpose),
    /// A record arrived on it.
    Record(StreamId, Bytes),
    /// It is closed.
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

/// Something to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Send a record.
    Send(StreamId, Bytes),
    /// End a stream with 200 and this record.
    Finish(StreamId, Bytes),
    /// End a stream with a rejection, and this text after its message.
    Reject(StreamId, Rejection, String),
}

/// Something for the log. None has the name of an object: that is all it takes to read it.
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

/// The state of the engine, for metrics, the memory budget and the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ObjectStats {
    /// Objects that this daemon keeps for their lifetime.
    pub kept: u64,
    /// Those of them that were accepted, and are not whole at two keepers. Objects that only a former value kept don't count.
    pub unpaired: u64,
    /// Other objects, whole or not.
    pub cached: u64,
    /// Bytes of memory that objects take or will.
    pub memory_bytes: u64,
    /// The same on the disk.
    pub disk_bytes: u64,
    /// Bytes of the pieces sent to peers.
    pub sent_bytes: u64,
    /// Bytes of the verified pieces from peers.
    pub received_bytes: u64,
    /// Pieces from peers or from the disk that didn't match their name.
    pub false_pieces: u64,
    /// Objects of which a peer had the only copy when it stopped.
    #[serde(default)]
    pub abandoned: u64,
    /// Whether the drain must wait: an upload is under way, or a peer may still take over an object.
    #[serde(skip)]
    pub delays_drain: bool,
}
