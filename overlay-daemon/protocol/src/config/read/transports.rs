//! Validates what depends on transports: `[tor]`, and the addresses of onion services.

use std::net::SocketAddr;

use super::super::{Tor, tor as addresses};
use super::formats::{Address, HOST_PORT, SOCKET_ADDRESS};
use super::table::{Errors, TomlTable};
use crate::config::bounds;
use crate::transport::Transport;

/// Checks the address of an onion service, which only Tor reaches.
pub(super) fn check_onion(table: &TomlTable<'_, '_>, address: &str, transport: Transport, e: &mut Errors<'_>) {
    if !addresses::is_onion(address) {
        return;
    }
    if transport != Transport::Tor {
        table.error("transport", format!("must be Tor: no other transport reaches {address}"), e);
    }
    if !addresses::is_valid_onion(address) {
        let message = "must be an onion service of version 3: 56 characters of a-z and 2-7, the last a d, and .onion";
        table.error("address", message, e);
    }
}

/// Parses `[tor]`. `taken` has the other addresses that the daemon listens on.
pub(super) fn tor(mut t: TomlTable<'_, '_>, taken: [(&str, Option<SocketAddr>); 2], e: &mut Errors<'_>) -> Option<Tor> {
    let d = Tor::default();
    let socks = t.parsed("socks", HOST_PORT, Some(Address(d.socks)), e).map(|Address(address)| address);
    if socks.as_deref().is_some_and(addresses::is_onion) {
        t.error("socks", "must be the address of a SOCKS5 proxy, not of an onion service", e);
    }
    let listen = t.optional::<SocketAddr>("listen", SOCKET_ADDRESS, e);
    for (field, address) in taken {
        if let (Some(Some(listen)), Some(address)) = (listen, address)
            && listen == address
            && listen.port() != 0
        {
            t.error("listen", format!("must differ from {field}"), e);
        }
    }
    let handshake_timeout_ms = t.integer("handshake_timeout_ms", bounds::TIMEOUT_MS.range(), d.handshake_timeout_ms, e);
    let read_timeout_ms = t.integer("read_timeout_ms", bounds::TIMEOUT_MS.range(), d.read_timeout_ms, e);
    let write_timeout_ms = t.integer("write_timeout_ms", bounds::TIMEOUT_MS.range(), d.write_timeout_ms, e);
    let idle_timeout_ms = t.integer("idle_timeout_ms", bounds::IDLE_TIMEOUT_MS.range(), d.idle_timeout_ms, e);
    t.finish(e);
    Some(Tor {
        socks: socks?,
        listen: listen?,
        handshake_timeout_ms: handshake_timeout_ms?,
        read_timeout_ms: read_timeout_ms?,
        write_timeout_ms: write_timeout_ms?,
        idle_timeout_ms: idle_timeout_ms?,
    })
}
