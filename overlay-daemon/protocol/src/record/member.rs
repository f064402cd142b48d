//! What daemons tell the whole mesh for `overlay-daemon members`. No decision about messages depends on it.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::identity::Incarnation;
use crate::limits::{MAX_NAME_BYTES, MAX_PEERS, MAX_ZONE_BYTES};
use crate::message::take;

/// The bits of an info's flags.
const IS_THROTTLING: u8 = 1;
const HAS_ZONE: u8 = 2;

/// What a daemon says about itself beyond its [`Row`](super::Row). The others pass it on unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The daemon.
    pub author: Incarnation,
    /// A higher version replaces a lower one.
    pub version: u32,
    /// Its name, of which rows have only a hash.
    pub name: String,
    /// Its zone, if it has one.
    pub zone: Option<String>,
    /// Whether it throttles publishers.
    pub is_throttling: bool,
    /// The peers whose links have problems, and those that don't tell their own names.
    pub peers: Vec<PeerInfo>,
}

/// What a daemon says about one of its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's name.
    pub name: String,
    /// One bit for each `LinkProblem`. Unknown bits are passed on.
    pub problems: u8,
}

impl MemberInfo {
    /// An estimate of the memory that it takes. It takes less in a record.
    pub fn memory(&self) -> usize {
        let peers: usize = self.peers.iter().map(|peer| 48 + peer.name.len()).sum();
        128 + self.name.len() + self.zone.as_ref().map_or(0, String::len) + peers
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.author.0);
        out.put_u32(self.version);
        encode_name(&self.name, out);
        let flags = if self.is_throttling { IS_THROTTLING } else { 0 };
        if let Some(zone) = &self.zone {
            out.put_u8(flags | HAS_ZONE);
            encode_name(zone, out);
        } else {
            out.put_u8(flags);
        }
        out.put_u8(u8::try_from(self.peers.len()).unwrap_or(u8::MAX));
        for peer in &self.peers {
            encode_name(&peer.name, out);
            out.put_u8(peer.problems);
        }
    }

    pub(super) fn decode(from: &mut Bytes) -> Option<Self> {
        let author = Incarnation(from.try_get_u64().ok()?);
        let version = from.try_get_u32().ok()?;
        let name = decode_name(from, MAX_NAME_BYTES)?;
        let flags = from.try_get_u8().ok().filter(|flags| flags & !(IS_THROTTLING | HAS_ZONE) == 0)?;
        let is_throttling = flags & IS_THROTTLING != 0;
        let zone = if flags & HAS_ZONE == 0 { None } else { Some(decode_name(from, MAX_ZONE_BYTES)?) };
        let mut peers = Vec::new();
        for _ in 0..decode_length(from, MAX_PEERS)? {
            peers.push(PeerInfo { name: decode_name(from, MAX_NAME_BYTES)?, problems: from.try_get_u8().ok()? });
        }
        Some(Self { author, version, name, zone, is_throttling, peers })
    }
}

fn encode_name(name: &str, out: &mut BytesMut) {
    out.put_u8(u8::try_from(name.len()).unwrap_or(u8::MAX));
    out.put_slice(name.as_bytes());
}

fn decode_name(from: &mut Bytes, max_bytes: usize) -> Option<String> {
    let length = decode_length(from, max_bytes)?;
    String::from_utf8(take(from, length)?.to_vec()).ok()
}

fn decode_length(from: &mut Bytes, max: usize) -> Option<usize> {
    from.try_get_u8().ok().map(usize::from).filter(|length| *length <= max)
}
