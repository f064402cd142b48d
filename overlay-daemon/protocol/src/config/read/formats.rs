//! The formats of values, and how errors describe them.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

pub(super) const HOST_PORT: &str = "HOST:PORT";
pub(super) const NAME: &str = "1 to 63 of a-z, 0-9, '.' and '-', beginning and ending with a letter or digit";
pub(super) const IDENTITY: &str =
    "spiffe://TRUST-DOMAIN/ns/NAMESPACE/overlaynode/NAME, optionally followed by /pod/POD";
pub(super) const CLIENT: &str = "spiffe://TRUST-DOMAIN/ns/NAMESPACE/client/NAME";
pub(super) const TENANT: &str = "0, a UUID, a ULID or 32 hexadecimal digits";
pub(super) const SOCKET_ADDRESS: &str = "IP:PORT";
pub(super) const PATH: &str = "a path";
/// Why QUIC needs a hybrid key exchange.
pub(super) const QUIC_NEEDS_HYBRID: &str = "QUIC does not report which key exchange was used";

/// The text does not have the expected format. The caller has the message.
#[derive(Debug)]
pub(super) struct WrongFormat;

impl fmt::Display for WrongFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the format is wrong")
    }
}

/// A path that is not empty.
pub(super) struct FilePath(pub(super) PathBuf);

impl FromStr for FilePath {
    type Err = WrongFormat;
    fn from_str(s: &str) -> Result<Self, WrongFormat> {
        if s.is_empty() || s.contains('\0') { Err(WrongFormat) } else { Ok(Self(s.into())) }
    }
}

/// The name of a daemon, with the characters that pod names have.
pub(super) struct Name(pub(super) String);

impl FromStr for Name {
    type Err = WrongFormat;
    fn from_str(s: &str) -> Result<Self, WrongFormat> {
        let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'.';
        let edge = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        let bytes = s.as_bytes();
        let fits = bytes.len() <= 63 && edge(bytes.first()) && edge(bytes.last()) && s.bytes().all(inner);
        if fits { Ok(Self(s.to_owned())) } else { Err(WrongFormat) }
    }
}

/// `HOST:PORT`. The host is a name or an IP address; IPv6 is in brackets.
pub(super) struct Address(pub(super) String);

impl FromStr for Address {
    type Err = WrongFormat;
    fn from_str(s: &str) -> Result<Self, WrongFormat> {
        let (host, port) = s.rsplit_once(':').ok_or(WrongFormat)?;
        let digits = !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit());
        let port = digits && port.parse::<u16>().is_ok_and(|port| port != 0);
        let named = !host.is_empty()
            && host.len() <= 253
            && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_'));
        let v6 = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let v6 = v6.is_some_and(|host| host.parse::<std::net::Ipv6Addr>().is_ok());
        if port && (named || v6) { Ok(Self(s.to_owned())) } else { Err(WrongFormat) }
    }
}
