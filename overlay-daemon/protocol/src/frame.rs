//! The OAP/1 frame: its fields, flags and limits. [`codec`](crate::codec) turns frames into bytes and back,
//! and [`session`](crate::session) decides which sequences of frames are legal.

use bytes::Bytes;

use crate::identity::TenantId;
use crate::status::Rejection;

/// Bytes of the header, which comes before `cap` and `payload`.
pub const HEADER_LEN: usize = 38;
/// Bytes of a frame, header included, at most (I-3).
pub const MAX_FRAME_BYTES: usize = 1_048_576;
/// Bytes of a capability token, at most. Longer ones are rejected without parsing.
pub const MAX_TOKEN_BYTES: usize = 2_048;
/// Bytes of a chunk (I-3). A larger message is sent in chunks of this size; only the last is smaller.
pub const CHUNK_BYTES: usize = 65_536;
/// Bytes of a message, at most (I-9).
pub const MAX_MESSAGE_BYTES: usize = 1_048_576;
/// The protocol version.
pub const VERSION: u16 = 1;

/// The flags of a frame. Bits 8 to 15 are reserved: sent as 0, and ignored on receipt.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Flags(u16);

impl Flags {
    /// A request, from the side that opened the stream.
    pub const REQ: Self = Self(1);
    /// A response to a request.
    pub const RESP: Self = Self(1 << 1);
    /// A message for a subscription.
    pub const EVENT: Self = Self(1 << 2);
    /// Opens a stream. Only these frames carry a capability token.
    pub const START: Self = Self(1 << 3);
    /// Ends the sender's side of the stream.
    pub const END: Self = Self(1 << 4);
    /// Asks for the stream's window.
    pub const ACK_REQ: Self = Self(1 << 5);
    /// The payload is compressed, as one zstd frame.
    pub const COMP: Self = Self(1 << 6);
    /// The payload is encrypted end to end by the application.
    pub const APP_E2E: Self = Self(1 << 7);

    /// The flags in `bits`, without the reserved ones.
    #[must_use]
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits & 0xff)
    }

    /// The flags as bits.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// These flags without those in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether all flags in `other` are set.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl std::ops::BitOr for Flags {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl std::fmt::Debug for Flags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const NAMES: [&str; 8] = ["REQ", "RESP", "EVENT", "START", "END", "ACK_REQ", "COMP", "APP_E2E"];
        let set = NAMES.iter().enumerate().filter(|(bit, _)| self.0 & (1 << bit) != 0);
        f.write_str(&set.map(|(_, name)| *name).collect::<Vec<_>>().join("|"))
    }
}

/// The protocol of a stream: `app_proto_id` in `docs/client-protocol.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AppProto(pub u16);

impl AppProto {
    /// HELLO and pings.
    pub const CONTROL: Self = Self(0);
    /// Publish and subscribe, for clients.
    pub const PUBSUB: Self = Self(1);
    /// Objects, for clients and between daemons.
    pub const OBJECTS: Self = Self(2);
    /// Gossip between daemons.
    pub const GOSSIP: Self = Self(3);
    /// The state of the daemon, for clients on the Unix socket.
    pub const ADMIN: Self = Self(4);
    /// Values, for clients.
    pub const VALUES: Self = Self(5);
}

/// An OAP/1 frame. Clones share `cap` and `payload`, so one encoded message can wait in many queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The flags.
    pub flags: Flags,
    /// The status of a response; 0 on other frames.
    pub code: u16,
    /// The protocol of the stream.
    pub app: AppProto,
    /// The tenant of the stream.
    pub tenant: TenantId,
    /// The id of the stream within its session.
    pub corr_id: u64,
    /// The capability token. Empty unless START is set.
    pub cap: Bytes,
    /// The payload.
    pub payload: Bytes,
}

impl Frame {
    /// Creates a frame without status and token.
    #[must_use]
    pub fn new(flags: Flags, app: AppProto, tenant: TenantId, corr_id: u64, payload: Bytes) -> Self {
        Self { flags, code: 0, app, tenant, corr_id, cap: Bytes::new(), payload }
    }

    /// Creates the response to `request`. `end` ends the stream.
    #[must_use]
    pub fn response(request: &Self, code: u16, end: bool, payload: Bytes) -> Self {
        let flags = if end { Flags::RESP | Flags::END } else { Flags::RESP };
        Self { code, ..Self::new(flags, request.app, request.tenant, request.corr_id, payload) }
    }

    /// Creates the frame that ends a stream with a rejection.
    #[must_use]
    pub fn rejection(app: AppProto, tenant: TenantId, corr_id: u64, rejection: &Rejection) -> Self {
        let end = Self::new(Flags::RESP | Flags::END, app, tenant, corr_id, rejection.body(corr_id));
        Self { code: rejection.status.code(), ..end }
    }

    /// Copies the frame without its token and payload: all that a response needs.
    #[must_use]
    pub fn header(&self) -> Self {
        Self { code: self.code, ..Self::new(self.flags, self.app, self.tenant, self.corr_id, Bytes::new()) }
    }

    /// Bytes of the encoded frame.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        HEADER_LEN + self.cap.len() + self.payload.len()
    }
}
