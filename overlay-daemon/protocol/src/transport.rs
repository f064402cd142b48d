//! The transports that carry sessions.

use serde::Serialize;

/// A transport between daemons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Transport {
    /// TLS over TCP.
    #[default]
    #[serde(rename = "TCP")]
    Tcp,
    /// QUIC. It doesn't report which key exchange was used, so it needs
    /// [`KeyExchange::RequireHybrid`](crate::config::KeyExchange::RequireHybrid), which allows only one.
    #[serde(rename = "QUIC")]
    Quic,
    /// TLS over TCP over Tor, through a SOCKS proxy.
    Tor,
}

impl Transport {
    /// Every transport with its name in configuration files.
    pub const ALL: [(&str, Self); 3] = [("TCP", Self::Tcp), ("QUIC", Self::Quic), ("Tor", Self::Tor)];

    /// The name in HELLO and in the output of `overlay-daemon status`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Tcp => "tcp+tls",
            Self::Quic => "quic",
            Self::Tor => "tor",
        }
    }

    /// The name of a session's transport in `overlay-daemon status` and in logs. None is the Unix socket.
    #[must_use]
    pub fn label_of(transport: Option<Self>) -> &'static str {
        transport.map_or("unix", Self::label)
    }

    /// Whether this is the transport of peers that name none.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
