//! Dials over Tor: a SOCKS proxy connects, and TLS runs inside as on any other transport. Tor is a
//! separate program.

use std::sync::Arc;

use overlay_protocol::time::Millis;
use overlay_protocol::transport::Transport;
use rustls::ClientConfig;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::config::TransportConfig;
use super::connection::Connection;
use super::dial::handshake;
use super::error::{DialError, timed_out};
use super::happy_eyeballs::connect_tcp;
use super::resolver::resolve;
use super::socks::{self, CircuitIsolation, SocksError};
use super::target::no_server_name;
use crate::system::clock::Clock;

/// The proxy to dial through, and the credentials that select the circuit.
#[derive(Clone, Copy, Debug)]
pub struct TorRoute<'a> {
    /// The proxy's address, `HOST:PORT`.
    pub proxy: &'a str,
    /// The credentials of the dialed peer.
    pub isolation: &'a CircuitIsolation,
}

/// The last error of Tor's proxy, for readiness. Clones share it.
#[derive(Clone, Debug)]
pub struct ProxyHealth(watch::Sender<Option<(Millis, String)>>);

impl Default for ProxyHealth {
    fn default() -> Self {
        Self(watch::channel(None).0)
    }
}

impl ProxyHealth {
    /// How long an error counts. It is longer than the pause between two dials of a peer, so that an
    /// error lasts until the next dial, and expires when nobody dials over Tor any more.
    const ERROR_MS: u64 = 60_000;

    /// Records whether a dial could use the proxy.
    pub fn handle_dial<T>(&self, result: &Result<T, DialError>, now: Millis) {
        self.0.send_replace(match result {
            Err(error @ DialError::Proxy { .. }) => Some((now, error.to_string())),
            _ => None,
        });
    }

    /// Why the proxy cannot be used, if that is so.
    #[must_use]
    pub fn error(&self, now: Millis) -> Option<String> {
        let last = self.0.borrow();
        last.as_ref().filter(|(at, _)| now.since(*at) < Self::ERROR_MS).map(|(_, error)| error.clone())
    }
}

/// Connects to `address` through Tor. Like [`super::dial`], except that the proxy resolves the name and
/// the timeout also covers building a circuit.
///
/// # Errors
/// Each names the proxy or the address.
pub async fn dial_tor(
    address: &str,
    route: TorRoute<'_>,
    tls: &Arc<ClientConfig>,
    config: &TransportConfig,
    clock: Clock,
) -> Result<Connection, DialError> {
    let deadline = clock.deadline(config.handshake_timeout);
    let proxy = || route.proxy.to_owned();
    let connecting = async {
        let addresses = resolve(route.proxy).await?;
        connect_tcp(addresses).await
    };
    let connected = timeout_at(deadline, connecting).await.unwrap_or_else(|_| Err(timed_out()));
    let mut stream = connected.map_err(|source| DialError::Proxy { proxy: proxy(), source: source.into() })?;
    let connect_error = |source| DialError::ProxyConnect { address: address.to_owned(), proxy: proxy(), source };
    match timeout_at(deadline, socks::connect(&mut stream, address, route.isolation)).await {
        Ok(Ok(())) => handshake(stream, Transport::Tor, address, no_server_name(), tls, deadline).await,
        Ok(Err(source @ (SocksError::Rejected(_) | SocksError::Address))) => Err(connect_error(source)),
        Ok(Err(source)) => Err(DialError::Proxy { proxy: proxy(), source }),
        Err(_) => Err(connect_error(timed_out().into())),
    }
}

#[cfg(test)]
mod tests;
