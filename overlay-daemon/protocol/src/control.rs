//! The JSON payloads: HELLO, and the operation of a START. Unknown members are ignored in HELLO (OAP/1), and
//! rejected in START, where a typing error could change the meaning.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::counts::Counts;
use crate::frame::MAX_FRAME_BYTES;
use crate::identity::{Incarnation, Topic, TopicFilter};
use crate::limits::{MAX_NAME_BYTES, MAX_NODE_BYTES, MAX_ZONE_BYTES};
use crate::message::{MessageId, PublisherNonce};
use crate::object::ObjectName;
use crate::record::{MIN_CLIENT_VERSION, MIN_DAEMON_VERSION};
use crate::rejection::Rejection;
use crate::status::Status;
use crate::transport::Transport;

/// Bytes of a JSON payload, at most. Longer ones are rejected without parsing.
pub const MAX_CONTROL_BYTES: usize = 16_384;
/// The same for a START with a valid token. It has room for 64 of the longest topics or keys, even if each of their
/// characters is escaped with a backslash.
pub const MAX_START_BYTES: usize = 40_960;
/// Members and elements of a JSON payload, at most, all levels together. They are counted before parsing, since
/// a parsed one takes more memory than its text.
pub const MAX_MEMBERS: usize = 256;
/// This program and its version, as it names itself in HELLO.
pub const USER_AGENT: &str = concat!("overlay-daemon/", env!("CARGO_PKG_VERSION"));
/// Topics of a subscription, at most.
pub const MAX_TOPICS: usize = 64;
/// Milliseconds that a START may take to arrive. The daemon counts `since_ms` back from then, so a client that resumes
/// asks for this much more than it may have missed. A daemon that lacks no more than this reports no gap.
pub const START_DELAY_MS: u64 = 2_000;

/// The answer to a program whose records this version no longer speaks.
pub const TOO_OLD: Rejection =
    Rejection::new(Status::BadRequest, "this program is too old for the daemon: upgrade it to 0.11 first");

/// The first frame of a session, from the dialer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's program and version, for people.
    #[serde(default)]
    pub ua: Option<String>,
    /// Set only by daemons.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub daemon: Option<DaemonHello>,
    /// The version of the records that a client publishes and receives. Daemons leave it out, and clients may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<u16>,
}

impl Hello {
    /// Whether the sender must be refused with [`TOO_OLD`].
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        let is_old_client = self.records.is_some_and(|version| version < MIN_CLIENT_VERSION);
        is_old_client || self.daemon.as_ref().is_some_and(DaemonHello::is_too_old)
    }
}

/// What a daemon says of itself in HELLO.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DaemonHello {
    /// The configured name.
    pub name: String,
    /// The incarnation of the process.
    pub incarnation: Incarnation,
    /// The version of its gossip records. A daemon that doesn't say it is too old.
    #[serde(default)]
    pub records: u16,
    /// The label of the machine on which it runs, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The label of its zone, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl DaemonHello {
    /// The HELLO of a daemon that has no node and no zone.
    #[must_use]
    pub fn new(name: impl Into<String>, incarnation: Incarnation, records: u16) -> Self {
        Self { name: name.into(), incarnation, records, node: None, zone: None }
    }

    /// Whether its records are too old for this program, as a peer's or as a client's.
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        self.records < MIN_DAEMON_VERSION
    }

    /// Whether its name, node and zone are within their limits.
    pub fn has_valid_lengths(&self) -> bool {
        let length = |label: &Option<String>| label.as_ref().map_or(0, String::len);
        self.name.len() <= MAX_NAME_BYTES
            && length(&self.node) <= MAX_NODE_BYTES
            && length(&self.zone) <= MAX_ZONE_BYTES
    }
}

/// The answer to HELLO.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelloReply {
    /// The daemon's program and version, for people.
    #[serde(default)]
    pub ua: Option<String>,
    /// Bytes of a frame, at most.
    pub max_frame: u32,
    /// Requests that this session may have in flight.
    pub max_inflight: u32,
    /// The flags that the daemon knows.
    pub flags_supported: u16,
    /// The OAP versions that the daemon speaks.
    pub versions: Vec<u16>,
    /// The transports on which the daemon accepts sessions.
    pub transports: Vec<String>,
    /// What the daemon says of itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub daemon: Option<DaemonHello>,
}

impl HelloReply {
    /// Creates the reply of a daemon that accepts TCP and the Unix socket.
    #[must_use]
    pub fn new(daemon: DaemonHello, max_inflight: u32) -> Self {
        Self {
            ua: Some(USER_AGENT.to_owned()),
            max_frame: u32::try_from(MAX_FRAME_BYTES).unwrap_or(u32::MAX),
            max_inflight,
            // Every defined flag.
            flags_supported: 0xff,
            versions: vec![crate::frame::VERSION],
            transports: vec![Transport::Tcp.label().to_owned(), "unix".to_owned()],
            daemon: Some(daemon),
        }
    }

    /// Adds transports on which the daemon accepts sessions.
    #[must_use]
    pub fn with_transports(mut self, transports: &[Transport]) -> Self {
        for label in transports.iter().map(|transport| transport.label()) {
            if !self.transports.iter().any(|known| known == label) {
                self.transports.push(label.to_owned());
            }
        }
        self
    }
}

/// What a START asks for. Each protocol allows some of these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
pub enum Operation {
    /// Protocol 1: publish messages.
    Publish {
        /// Their topic.
        topic: Topic,
        /// Who publishes them. Without it, the stream is a publisher of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        nonce: Option<PublisherNonce>,
        /// The publisher's last accepted message on this topic, if there was one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after: Option<LastMessage>,
    },
    /// Protocol 1: receive messages.
    Subscribe {
        /// Of which topics; 1 to [`MAX_TOPICS`].
        topics: Vec<TopicFilter>,
        /// Begin with the messages that were published so many milliseconds ago, as far as the daemon has them.
        /// Without it, begin with those published from now on.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        since_ms: Option<u64>,
        /// Begin right after this message, if the daemon still has it, and else as `since_ms` says. Each daemon has an
        /// order of its own: this is exact only at the daemon from which the client received the message.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after: Option<MessageId>,
    },
    /// Protocol 2: store an object.
    Put(Put),
    /// Protocol 2: read an object.
    Get {
        /// Which.
        name: ObjectName,
    },
    /// Protocol 2: ask whether any daemon has all of an object.
    Has {
        /// Which.
        name: ObjectName,
    },
    /// Protocol 2: remove an object from all daemons.
    Remove {
        /// Which.
        name: ObjectName,
    },
    /// Protocol 2: exchange objects with a peer.
    Transfer {
        /// The sender's process, which has another session for gossip.
        incarnation: Incarnation,
    },
    /// Protocol 3: send gossip.
    Gossip {},
    /// Any protocol: continue an open stream as this one, with the token of this START.
    Renew {
        /// The `corr_id` of the open stream.
        stream: u64,
    },
    /// Protocol 4: get the state of the daemon and its sessions.
    Sessions {},
}

impl Operation {
    /// Publishes to `topic`, without a way to go on after the end of the session.
    #[must_use]
    pub const fn publish(topic: Topic) -> Self {
        Self::Publish { topic, nonce: None, after: None }
    }

    /// Subscribes to what is published from now on.
    #[must_use]
    pub const fn subscribe(topics: Vec<TopicFilter>) -> Self {
        Self::Subscribe { topics, since_ms: None, after: None }
    }
}

/// What a START asks for, in addition to [`Operation`]: the client library exposes that type, so it cannot grow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum LaterOperation {
    /// Protocol 1: receive messages, with counted positions. The payload of the answer is a Progress record.
    Follow(Follow),
    /// Protocol 2: keep an object for at least so many milliseconds from now.
    Extend {
        /// Which.
        name: ObjectName,
        /// For how long.
        ttl_ms: u64,
    },
    /// Protocol 2: store an object that a value is about to name.
    Upload(Put),
    /// Protocol 2: keep an object, since a value is about to name it.
    Claim {
        /// Which.
        name: ObjectName,
    },
    /// Protocol 2: ask how large an object may be at this daemon now.
    Capacity {},
    /// Protocol 2: ask how many bytes of further objects this daemon can hold now, in all.
    Space {},
    /// Protocol 2: list this daemon's copies.
    List {},
    /// Protocol 4: show the whole mesh.
    Members {},
}

/// A subscription whose position is counted. Without `counts`, it begins like [`Operation::Subscribe`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Follow {
    /// 1 to [`MAX_TOPICS`] topics.
    pub topics: Vec<TopicFilter>,
    /// Begin with what these counts don't cover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts: Option<Counts>,
    /// Where to begin without `counts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// The last message that this same daemon process delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<MessageId>,
    /// Without `counts`: the daemon processes that have served the subscription, each with the count 0. If the mesh does
    /// not know one of them, it can't know what that daemon has accepted either, and reports a gap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub visited: Option<Counts>,
}

/// What a client says of an object before its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Put {
    /// Its bytes, if they are known: an object without room is then refused before it is sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// Its lifetime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Its media type.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub content_type: String,
}

/// The message that a publisher's next one follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastMessage {
    /// Its number.
    pub number: u64,
    /// Its id.
    pub id: MessageId,
}

impl LastMessage {
    /// What the publisher's next message follows, once it has given up `count` further ones that may have been accepted.
    /// No other message may get their numbers, and the next must still come after the accepted ones.
    #[doc(hidden)]
    #[must_use]
    pub fn skip(self, count: u64) -> Self {
        let last_accepted = self.id.last_accepted().unwrap_or(self.number);
        Self { number: self.number + count, id: MessageId::given_up(last_accepted) }
    }
}

/// Encodes a JSON payload.
#[must_use]
pub fn json<T: Serialize>(value: &T) -> Bytes {
    // Serialization can't fail: there are no maps with keys other than strings.
    serde_json::to_vec(value).map(Bytes::from).unwrap_or_default()
}

/// Decodes a JSON payload. None if it is too long, has too many members, or is not a `T`.
#[must_use]
pub fn parse<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Option<T> {
    (payload.len() <= MAX_CONTROL_BYTES).then(|| parse_start(payload)).flatten()
}

/// The same for the operation of a START whose token is valid.
#[must_use]
pub fn parse_start<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Option<T> {
    let bounded = payload.len() <= MAX_START_BYTES && members(payload) <= MAX_MEMBERS;
    bounded.then(|| serde_json::from_slice(payload).ok()).flatten()
}

/// Counts the members and elements of a JSON text, all levels together, by the characters that open and separate
/// them.
fn members(payload: &[u8]) -> usize {
    let mut count = 0;
    let mut quoted = false;
    let mut escaped = false;
    for byte in payload {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            b',' | b'[' | b'{' if !quoted => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscribe(topics: usize) -> String {
        let listed: Vec<String> = (0..topics).map(|n| format!("\"{n:x},[\\\",\"")).collect();
        format!("{{\"op\":\"subscribe\",\"topics\":[{}]}}", listed.join(","))
    }

    /// F8: members and elements are counted before parsing. Characters in strings don't count.
    #[test]
    fn f8_members_are_counted_before_they_are_decoded() {
        let most = subscribe(MAX_TOPICS);
        assert!(
            matches!(parse(most.as_bytes()), Some(Operation::Subscribe { topics, .. }) if topics.len() == MAX_TOPICS)
        );
        assert_eq!(members(most.as_bytes()), MAX_TOPICS + 2);
        assert!(
            parse::<Operation>(subscribe(MAX_MEMBERS - 2).as_bytes()).is_some(),
            "the daemon rejects so many topics"
        );
        assert_eq!(parse::<Operation>(subscribe(MAX_MEMBERS - 1).as_bytes()), None);
        let hello = |nulls: usize| format!("{{\"x\":[{}]}}", vec!["0"; nulls].join(","));
        assert!(parse::<Hello>(hello(MAX_MEMBERS - 1).as_bytes()).is_some());
        assert_eq!(parse::<Hello>(hello(MAX_MEMBERS).as_bytes()), None);
        assert!(hello(8_000).len() <= MAX_CONTROL_BYTES && parse::<Hello>(hello(8_000).as_bytes()).is_none());
    }

    /// F8: the maximum number of topics, each as long as possible, takes at most twice the bytes of its JSON.
    #[test]
    fn f8_the_longest_topics_take_at_most_twice_the_wire() {
        const COUNTS: usize = 2 * size_of::<usize>(); // the reference counts of an Arc
        let long = MAX_CONTROL_BYTES / MAX_TOPICS - 4;
        let listed: Vec<String> = (0..MAX_TOPICS).map(|n| format!("\"{n:0>long$}\"")).collect();
        let wire = format!("{{\"op\":\"subscribe\",\"topics\":[{}]}}", listed.join(","));
        let Some(Operation::Subscribe { topics, .. }) = parse(wire.as_bytes()) else { panic!("{} bytes", wire.len()) };
        assert_eq!(topics.len(), MAX_TOPICS);
        let texts: usize = topics.iter().map(|topic| topic.as_str().len() + COUNTS).sum();
        assert!(topics.capacity() * size_of_val(&topics[0]) + texts <= 2 * wire.len());
        // Longer topics would exceed the payload.
        assert!(wire.len() + MAX_TOPICS > MAX_CONTROL_BYTES);
    }

    /// F8: payloads over 16 KiB or with deep nesting are not parsed.
    #[test]
    fn f8_json_is_bounded_in_length_and_depth() {
        let padded = |len: usize| format!("{{\"ua\":\"{}\"}}", "a".repeat(len - 9));
        assert_eq!(padded(MAX_CONTROL_BYTES).len(), MAX_CONTROL_BYTES);
        assert!(parse::<Hello>(padded(MAX_CONTROL_BYTES).as_bytes()).is_some());
        assert!(parse::<Hello>(padded(MAX_CONTROL_BYTES + 1).as_bytes()).is_none());
        let deep = format!("{{\"x\":{}1{}}}", "[".repeat(8_000), "]".repeat(8_000));
        assert!(parse::<Hello>(deep.as_bytes()).is_none());
    }
}
