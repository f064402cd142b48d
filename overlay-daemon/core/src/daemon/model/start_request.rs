//! Decodes the payload of a START, the frame that opens a stream, and classifies it for admission.
//!
//! The payload is JSON, and the frame's [`AppProto`] says which operations are allowed. For example, `put` is valid
//! only with [`AppProto::OBJECTS`]. On the wire, an operation is an `Operation`, a `LaterOperation` or a
//! `values::Request`. [`StartRequest`] unites the three.

use overlay_protocol::control::{Follow, LastMessage, LaterOperation, Operation, parse_start};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::identity::{Incarnation, Topic};
use overlay_protocol::message::PublisherNonce;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::Status;
use overlay_protocol::values;
use overlay_protocol::values::Scope;

use crate::admission::request_kind::RequestKind;
use crate::gossip::SubscriptionKind;
use crate::objects::Purpose;

/// The payload is an operation, but not one of the frame's protocol, which the wire format calls `app_proto_id`.
const NO_SUCH_OPERATION: Rejection = Rejection::new(Status::BadRequest, "this app_proto_id has no such operation");
/// The payload is malformed, too large, or an unknown operation.
const NO_OPERATION: Rejection = Rejection::new(
    Status::BadRequest,
    "the START's payload is not an operation within the limits: 16 KiB, 256 members, and 64 topics of a subscription",
);
const NO_VALUE_REQUEST: Rejection =
    Rejection::new(Status::BadRequest, "the START is no read, watch, copy, commit or begin, or it has END");

/// An operation that is valid for the protocol of its START.
#[derive(Debug)]
pub(in crate::daemon) enum StartRequest {
    Publish {
        topic: Topic,
        /// Identifies the publisher across streams. Without it, the stream is a publisher of its own.
        nonce: Option<PublisherNonce>,
        /// The publisher's last accepted message on this topic.
        after: Option<LastMessage>,
    },
    /// A subscription to messages. `Follow` says which topics, and where to begin.
    Subscribe(Follow, SubscriptionKind),
    /// Continues the open stream with the id `stream` under a new token. A stream ends when its token expires.
    Renew {
        stream: u64,
        /// The START's protocol. It tells a peer's renewal of a gossip stream from a client's renewal.
        app: AppProto,
    },
    /// A peer opens the stream on which it sends gossip to this daemon.
    Gossip,
    /// A peer opens a stream for transfers of objects.
    Transfer(Incarnation),
    /// An administrator asks for the daemon's state. On the wire, this operation is called `sessions`.
    Status,
    /// An administrator asks for the view of the whole mesh.
    Members,
    Objects(Purpose),
    Values(values::Request),
}

impl StartRequest {
    /// Decodes a START. Rejects a payload that is malformed, or is not an operation of the frame's protocol.
    pub(in crate::daemon) fn decode(start: &Frame) -> Result<Self, Rejection> {
        if start.app == AppProto::VALUES {
            // END would close the client's side of the stream at once. No request for values may do that.
            if start.flags.has(Flags::END) {
                return Err(NO_VALUE_REQUEST);
            }
            return parse_start(&start.payload).map(Self::Values).ok_or(NO_VALUE_REQUEST);
        }

        // `Operation` is part of the client library's interface and can't grow. Newer operations are in
        // `LaterOperation`.
        let request = match parse_start(&start.payload) {
            Some(operation) => Self::of_operation(start.app, operation),
            None => Self::of_later_operation(start.app, parse_start(&start.payload).ok_or(NO_OPERATION)?),
        };
        request.ok_or(NO_SUCH_OPERATION)
    }

    /// None if the protocol `app` does not have this operation.
    fn of_operation(app: AppProto, operation: Operation) -> Option<Self> {
        Some(match (app, operation) {
            (AppProto::PUBSUB, Operation::Publish { topic, nonce, after }) => Self::Publish { topic, nonce, after },
            (AppProto::PUBSUB, Operation::Subscribe { topics, since_ms, after }) => {
                // `subscribe` is treated as a `follow` that has no `counts`, the message counts from which to resume.
                Self::Subscribe(Follow { topics, since_ms, after, ..Follow::default() }, SubscriptionKind::Plain)
            }
            (AppProto::OBJECTS, Operation::Put(put)) => Self::Objects(Purpose::Put(put)),
            (AppProto::OBJECTS, Operation::Remove { name }) => Self::Objects(Purpose::Remove(name)),
            (AppProto::OBJECTS, Operation::Get { name }) => Self::Objects(Purpose::Get(name)),
            (AppProto::OBJECTS, Operation::Has { name }) => Self::Objects(Purpose::Has(name)),
            (AppProto::OBJECTS, Operation::Transfer { incarnation }) => Self::Transfer(incarnation),
            (AppProto::GOSSIP, Operation::Gossip {}) => Self::Gossip,
            (AppProto::ADMIN, Operation::Sessions {}) => Self::Status,
            // Streams of objects can't be renewed. Nor can those of values, which never get here.
            (app, Operation::Renew { stream }) if app != AppProto::OBJECTS => Self::Renew { stream, app },
            _ => return None,
        })
    }

    /// Like `of_operation`, for the newer operations.
    fn of_later_operation(app: AppProto, operation: LaterOperation) -> Option<Self> {
        Some(match (app, operation) {
            (AppProto::PUBSUB, LaterOperation::Follow(follow)) => Self::Subscribe(follow, SubscriptionKind::Resumable),
            (AppProto::OBJECTS, LaterOperation::Extend { name, ttl_ms }) => {
                Self::Objects(Purpose::Extend(name, ttl_ms))
            }
            (AppProto::OBJECTS, LaterOperation::Upload(put)) => Self::Objects(Purpose::Upload(put)),
            (AppProto::OBJECTS, LaterOperation::Claim { name }) => Self::Objects(Purpose::Claim(name)),
            (AppProto::OBJECTS, LaterOperation::Capacity {}) => Self::Objects(Purpose::Capacity),
            (AppProto::OBJECTS, LaterOperation::Space {}) => Self::Objects(Purpose::Space),
            (AppProto::OBJECTS, LaterOperation::List {}) => Self::Objects(Purpose::List),
            (AppProto::ADMIN, LaterOperation::Members {}) => Self::Members,
            _ => return None,
        })
    }

    /// The class under which the daemon admits and counts this request.
    pub(in crate::daemon) fn kind(&self) -> RequestKind {
        match self {
            Self::Publish { .. } => RequestKind::PublishStream,
            Self::Subscribe(..) => RequestKind::Subscribe,
            Self::Gossip | Self::Transfer(_) | Self::Renew { app: AppProto::GOSSIP, .. } => RequestKind::PeerStream,
            Self::Renew { .. } => RequestKind::Renew,
            Self::Status | Self::Members => RequestKind::Status,
            Self::Objects(purpose) => object_kind(purpose),
            Self::Values(request) => value_kind(request),
        }
    }
}

/// Classifies a request for objects. Extending and deleting store no data, so they have milder rules than a write.
fn object_kind(purpose: &Purpose) -> RequestKind {
    match purpose {
        Purpose::Get(_) | Purpose::Has(_) | Purpose::Capacity | Purpose::Space | Purpose::List => {
            RequestKind::ObjectRead
        }
        Purpose::Put(_) | Purpose::Upload(_) => RequestKind::ObjectWrite,
        Purpose::Extend(..) | Purpose::Claim(_) => RequestKind::ObjectExtend,
        Purpose::Remove(_) => RequestKind::ObjectDelete,
        // `decode` never returns this purpose. `handlers/start.rs` makes it from a `Transfer`, which has the same
        // kind.
        Purpose::PeerStream { .. } => RequestKind::PeerStream,
    }
}

/// Classifies a request for values. The START of a write of single keys does not show whether it sets or deletes them,
/// so that write stays unclassified until its first batch of entries arrives.
fn value_kind(request: &values::Request) -> RequestKind {
    use values::Request::{Begin, Commit, Copy, Read, Watch};
    match request {
        Read { .. } => RequestKind::ValueRead,
        Watch { .. } | Copy => RequestKind::ValueWatch,
        Commit { scope: Scope::Keys, .. } => RequestKind::UnclassifiedWrite,
        Commit { scope: Scope::Delete(_), .. } => RequestKind::ValueDelete,
        // A complete write and a replace both supply all the keys under a prefix, so the START already shows that they
        // store values. `Begin` is the first step of a replace, in which the client gets the timestamp for that write.
        Commit { scope: Scope::Complete(_) | Scope::Replace(_), .. } | Begin { .. } => RequestKind::ValueWrite,
    }
}
