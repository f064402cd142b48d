//! Connects to a name that has several addresses, such as one for IPv6 and one for IPv4 (Happy Eyeballs,
//! RFC 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::error::{DialError, HandshakeError};
use super::resolver::resolve_or_stale;

/// How long to wait for an address before the next one is tried as well, as the RFC recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// How far a failed attempt got. The error of the attempt that got furthest tells most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DialStage {
    /// This machine could not use the address, for example because it has no IPv6.
    Socket,
    /// Nothing accepted the connection.
    Connect,
    /// The handshake timed out, or was cut off.
    Handshake,
    /// The other side answered, but the two sides don't accept each other.
    Authentication,
    /// The right daemon answered, but established no session.
    Hello,
}

impl DialStage {
    /// The stage at which a dial has failed.
    #[must_use]
    pub fn of(error: &DialError) -> Self {
        match error {
            DialError::Connect { source, .. } => Self::of_connect(source),
            DialError::Proxy { .. } | DialError::Handshake { source: HandshakeError::Io(_), .. } => Self::Socket,
            DialError::ProxyConnect { .. } => Self::Connect,
            DialError::Handshake { source: HandshakeError::Timeout | HandshakeError::Closed, .. } => Self::Handshake,
            DialError::Handshake { .. } => Self::Authentication,
        }
    }

    fn of_connect(error: &io::Error) -> Self {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, TimedOut};
        match error.kind() {
            ConnectionRefused | ConnectionReset | HostUnreachable | TimedOut => Self::Connect,
            _ => Self::Socket,
        }
    }
}

/// Resolves `address` (`HOST:PORT`), and returns the result of the first successful attempt. Each attempt must limit its
/// own time.
///
/// # Errors
/// Every error names the address.
pub(super) async fn connect<T, F>(address: &str, attempt: impl FnMut(SocketAddr) -> F) -> Result<T, DialError>
where
    F: Future<Output = Result<T, DialError>>,
{
    let connect_error = |source| DialError::Connect { address: address.to_owned(), source };
    let addresses = resolve_or_stale(address).await.map_err(connect_error)?;
    let connected = first_success(addresses.into_iter(), attempt, DialStage::of).await;
    connected.unwrap_or_else(|| Err(connect_error(no_address())))
}

/// Opens a plain TCP connection to one of `addresses`. The caller limits the time.
///
/// # Errors
/// As [`first_success`].
pub async fn connect_tcp(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let connected = first_success(addresses.into_iter(), TcpStream::connect, DialStage::of_connect).await;
    connected.unwrap_or_else(|| Err(no_address()))
}

fn no_address() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the name has no address")
}

/// Returns the result of the first successful attempt at one of `addresses`, or None if there is no address.
///
/// Starts the next attempt when one fails, or after 250 ms. Slow attempts go on and may still win.
///
/// # Errors
/// If all attempts fail, returns the last error of those with the furthest `stage`.
pub async fn first_success<A, T, E, F>(
    addresses: impl Iterator<Item = A>,
    mut attempt: impl FnMut(A) -> F,
    stage: fn(&E) -> DialStage,
) -> Option<Result<T, E>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut addresses = addresses.peekable();
    let mut attempts = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        attempts.extend(addresses.next().map(&mut attempt));
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(connected)) => return Some(Ok(connected)),
                Some(Err(error)) => errors.push(error),
                None => return errors.into_iter().max_by_key(stage).map(Err),
            },
            () = sleep(ATTEMPT_DELAY), if addresses.peek().is_some() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    /// What happens at an address: a port decides.
    async fn attempt(address: SocketAddr) -> Result<u16, u16> {
        match address.port() {
            1 => pending().await,
            refused @ 2..=9 => Err(refused),
            port => Ok(port),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_or_closed_address_does_not_hide_the_next_one() {
        for (ports, want) in [
            (&[1, 10][..], Some(Ok(10))),
            (&[1, 1, 2, 11], Some(Ok(11))),
            (&[10, 11], Some(Ok(10))),
            (&[2, 3], Some(Err(3))),
            (&[2, 9], Some(Err(2))),
            (&[9, 2], Some(Err(2))),
            (&[], None),
        ] {
            let addresses = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port)));
            let stage = |port: &u16| if *port == 9 { DialStage::Socket } else { DialStage::Connect };
            let connected = first_success(addresses, attempt, stage).await;
            assert_eq!(connected, want, "{ports:?}");
        }
    }

    /// An attempt may send its first packet when it is created, and not only when it is polled.
    #[tokio::test(start_paused = true)]
    async fn an_attempt_is_not_created_before_its_turn() {
        let mut created = Vec::new();
        let attempt = |address| {
            created.push(address);
            async move { Ok::<_, ()>(address) }
        };
        assert_eq!(first_success([1, 2].into_iter(), attempt, |()| DialStage::Connect).await, Some(Ok(1)));
        assert_eq!(created, [1]);
    }
}
