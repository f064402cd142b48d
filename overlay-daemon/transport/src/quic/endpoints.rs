//! The UDP sockets from which QUIC dials.
//!
//! Connections share a socket, because its receive buffer takes memory. But a NAT or firewall may hold a dead entry for
//! its port, which each further packet keeps alive. So after a dial without success, the next one gets a new port.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use quinn::Endpoint;
use tokio::time::timeout;

/// How long closing the endpoints may take.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// At most one socket for new dials of each address family, and the retired sockets that still have connections.
#[derive(Debug, Default)]
pub struct QuicEndpoints(Mutex<Vec<Socket>>);

#[derive(Debug)]
struct Socket {
    endpoint: Endpoint,
    local: SocketAddr,
    is_retired: bool,
}

/// The use of a socket for one dial. Dropping it retires the socket, unless the dial has succeeded. That also covers a
/// caller who gives up before the timeout.
pub(super) struct Attempt<'a> {
    pub(super) endpoint: Endpoint,
    local: SocketAddr,
    has_succeeded: bool,
    endpoints: &'a QuicEndpoints,
}

impl QuicEndpoints {
    /// Chooses the socket for a dial to `address`, or creates one.
    pub(super) fn attempt(&self, address: SocketAddr) -> io::Result<Attempt<'_>> {
        let attempt_from = |socket: &Socket| Attempt {
            endpoint: socket.endpoint.clone(),
            local: socket.local,
            has_succeeded: false,
            endpoints: self,
        };
        let mut sockets = self.lock();
        sockets.retain(|socket| !socket.is_retired || socket.endpoint.open_connections() > 0);
        let usable = sockets.iter().find(|socket| !socket.is_retired && socket.local.is_ipv6() == address.is_ipv6());
        if let Some(socket) = usable {
            return Ok(attempt_from(socket));
        }
        let any_port: SocketAddr =
            if address.is_ipv6() { (Ipv6Addr::UNSPECIFIED, 0).into() } else { (Ipv4Addr::UNSPECIFIED, 0).into() };
        let endpoint = Endpoint::client(any_port)?;
        let socket = Socket { local: endpoint.local_addr()?, endpoint, is_retired: false };
        let attempt = attempt_from(&socket);
        sockets.push(socket);
        Ok(attempt)
    }

    /// Waits until the other sides know that their connections are closed, or for a short while.
    pub async fn close(&self) {
        let endpoints: Vec<Endpoint> = self.lock().iter().map(|socket| socket.endpoint.clone()).collect();
        let _timed_out = timeout(CLOSE_TIMEOUT, join_all(endpoints.iter().map(Endpoint::wait_idle))).await;
    }

    #[cfg(test)]
    pub(super) fn sockets(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Socket>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Attempt<'_> {
    pub(super) fn handle_success(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded
            && let Some(socket) = self.endpoints.lock().iter_mut().find(|socket| socket.local == self.local)
        {
            socket.is_retired = true;
        }
    }
}
