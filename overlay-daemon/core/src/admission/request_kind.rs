//! Every kind of request that a daemon serves, and its rules (I-5, I-6, I-9 and I-10 in `tests/REQUIREMENTS.md`).
//!
//! To add a kind, add a variant. [`RequestKind::rules`] then does not compile until it says whether the request is a
//! write, which limits bind it, and under which route it is timed. `docs/limits.md` has what users need of them.
//!
//! Requests per second and in flight are limited at three levels: the session, the application and the daemon.
//! `daemon/limits/admission.rs` applies the rules.

use crate::route::Route;

/// The classes of requests that admission distinguishes. A variant without a comment is described at its `Route`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Hello,
    Ping,
    Status,
    /// A peer opens or renews a stream, for gossip or for objects.
    PeerStream,
    Invalid,
    /// A message that can't be decoded, or announces a size that is not allowed.
    MalformedMessage,
    /// The START of a publish stream.
    PublishStream,
    /// A message of one frame.
    Publish(Sequence),
    /// A message of over 64 KiB, which arrives in several frames.
    ChunkedPublish(Sequence),
    Subscribe,
    Renew,
    ValueRead,
    /// A client adds keys to its *copy*, the values that it keeps in memory. A sidecar does so on a key's first read.
    KeyLoad,
    ValueWatch,
    /// A write of values whose START names no keys. The keys follow in *batches*, and the first batch turns the write
    /// into one of the next three kinds.
    UnclassifiedWrite,
    ValueWrite,
    /// A write that only deletes keys, or a whole prefix.
    ValueDelete,
    Report,
    ObjectRead,
    ObjectWrite,
    /// A longer lifetime for an object that exists.
    ObjectExtend,
    ObjectDelete,
}

/// Where a message stands on its stream.
///
/// A client with more topics than streams opens a stream for each message. So the START and the first message count once
/// together: the START against the session's rate, and the message against the other two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sequence {
    First,
    Later,
}

impl Sequence {
    const fn rate(self) -> Rate {
        match self {
            Self::First => Rate::Shared,
            Self::Later => Rate::All,
        }
    }
}

/// When a daemon that is overloaded or stopping refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Never shed, and served during the drain too.
    Control,
    /// Never shed, but refused during the drain.
    Read,
    /// A write that takes no memory, such as a deletion. Like [`Self::Write`], but not shed for lack of memory alone.
    LightWrite,
    /// Refused during the drain, and whenever writes are shed.
    Write,
}

/// Which limits on requests per second apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rate {
    /// None. The limit of [`overlay_protocol::flood`] bounds such requests instead: a session that sends too many useless frames
    /// is not read for a while.
    Exempt,
    /// As [`Self::Exempt`], but the request shows in the metrics of its application.
    Counted,
    /// Only the session's limit.
    Session,
    /// Only the limits of the application and the daemon.
    Shared,
    /// The limits of the session, the application and the daemon.
    All,
}

/// How the limits on requests in flight apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InFlight {
    /// The request takes no slot, and starts even if none is free.
    Exempt,
    /// The request needs a free slot.
    Bound,
    /// The client decides how long the request keeps its slot, for example by sending chunks slowly. So half of the
    /// daemon's slots must be free, unless the application is within the slots that are reserved for it.
    BoundToHalf,
}

/// How a kind of request is admitted and measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) route: Route,
    pub(crate) access: Access,
    pub(crate) rate: Rate,
    pub(crate) in_flight: InFlight,
}

impl RequestKind {
    pub(crate) const fn rules(self) -> Rules {
        let (route, access, rate, in_flight) = match self {
            Self::Hello => (Route::Hello, Access::Control, Rate::Exempt, InFlight::Exempt),
            Self::Ping => (Route::Ping, Access::Control, Rate::Exempt, InFlight::Exempt),
            Self::Status => (Route::Status, Access::Control, Rate::All, InFlight::Exempt),
            // Clients that use up the daemon's quota must not cut the daemon off from its peers.
            Self::PeerStream => (Route::Gossip, Access::Control, Rate::Session, InFlight::Exempt),
            // A client without a valid token uses up only its own quota.
            Self::Invalid => (Route::Invalid, Access::Control, Rate::Session, InFlight::Exempt),

            // The client must learn that a retry is useless, so no limit may answer with a temporary rejection first.
            Self::MalformedMessage => (Route::Publish, Access::Control, Rate::Exempt, InFlight::Exempt),
            Self::PublishStream => (Route::Publish, Access::Write, Rate::Session, InFlight::Bound),
            Self::Publish(sequence) => (Route::Publish, Access::Write, sequence.rate(), InFlight::Bound),
            Self::ChunkedPublish(sequence) => (Route::Publish, Access::Write, sequence.rate(), InFlight::BoundToHalf),
            // These two hold their slot only until the stream is open.
            Self::Subscribe => (Route::Subscribe, Access::Read, Rate::All, InFlight::Bound),
            Self::Renew => (Route::Renew, Access::Read, Rate::All, InFlight::Bound),

            // Reads and watches take no slot. The limits on streams in a session and on memory bound them instead.
            Self::ValueRead => (Route::ValueRead, Access::Read, Rate::All, InFlight::Exempt),
            // A sidecar that starts reads thousands of keys at once, and a refusal would end its whole copy.
            Self::KeyLoad => (Route::ValueRead, Access::Read, Rate::Counted, InFlight::Exempt),
            Self::ValueWatch => (Route::ValueWatch, Access::Read, Rate::All, InFlight::Exempt),
            // The write may turn out to be a deletion or a report, so it gets the milder rule of each: `LightWrite`
            // from the deletion, and `InFlight::Exempt` from the report. The first batch is checked again by its real
            // kind.
            Self::UnclassifiedWrite => (Route::ValueWrite, Access::LightWrite, Rate::All, InFlight::Exempt),
            Self::ValueWrite => (Route::ValueWrite, Access::Write, Rate::All, InFlight::Bound),
            Self::ValueDelete => (Route::ValueWrite, Access::LightWrite, Rate::All, InFlight::Bound),
            // A report takes no slot: all followers report at the same moment after each change, which is no overload.
            Self::Report => (Route::ValueReport, Access::Write, Rate::All, InFlight::Exempt),

            // A read takes no slot. The daemon's separate limit on requests for objects bounds it instead.
            Self::ObjectRead => (Route::ObjectRead, Access::Read, Rate::All, InFlight::Exempt),
            Self::ObjectWrite => (Route::ObjectWrite, Access::Write, Rate::All, InFlight::Bound),
            Self::ObjectExtend | Self::ObjectDelete => {
                (Route::ObjectWrite, Access::LightWrite, Rate::All, InFlight::Bound)
            }
        };
        Rules { route, access, rate, in_flight }
    }
}
