//! Connects to a name that has several addresses, such as one for IPv6 and one for IPv4 (Happy Eyeballs,
//! RFC 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::error::DialError;
use super::resolver::resolve_or_stale;

/// How long to wait for an address before the next one is tried as well, as the RFC recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Resolves `address` (`HOST:PORT`), and returns the result of the first successful attempt. `time_limit` begins after
/// the lookup.
///
/// # Errors
/// Every error names the address. If all attempts fail, returns the last error.
pub(super) async fn connect<T, F>(
    address: &str,
    time_limit: Duration,
    timed_out: fn() -> io::Error,
    attempt: impl FnMut(SocketAddr) -> F,
) -> Result<T, DialError>
where
    F: Future<Output = Result<T, DialError>>,
{
    let connect_error = |source| DialError::Connect { address: address.to_owned(), source };
    let addresses = resolve_or_stale(address).await.map_err(connect_error)?;
    let mut last_error = None;
    let connected = first_success(addresses.into_iter(), attempt, &mut last_error);
    let reason = match timeout(time_limit, connected).await {
        Ok(Some(connected)) => return Ok(connected),
        Ok(None) => io::Error::new(io::ErrorKind::NotFound, "the name has no address"),
        Err(_) => timed_out(),
    };
    Err(last_error.unwrap_or_else(|| connect_error(reason)))
}

/// Returns the result of the first successful attempt at one of `addresses`, or None if all fail.
///
/// Starts the next attempt when one fails, or after 250 ms. Slow attempts go on and may still win.
pub async fn first_success<A, T, E, F>(
    addresses: impl Iterator<Item = A>,
    mut attempt: impl FnMut(A) -> F,
    last_error: &mut Option<E>,
) -> Option<T>
where
    F: Future<Output = Result<T, E>>,
{
    let mut addresses = addresses.peekable();
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.extend(addresses.next().map(&mut attempt));
        tokio::select! {
            ended = attempts.next() => match ended? {
                Ok(connected) => return Some(connected),
                Err(error) => *last_error = Some(error),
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
            (&[1, 10][..], (Some(10), None)),
            (&[1, 1, 2, 11], (Some(11), Some(2))),
            (&[10, 11], (Some(10), None)),
            (&[2, 3], (None, Some(3))),
            (&[], (None, None)),
        ] {
            let addresses = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port)));
            let mut last_error = None;
            let connected = first_success(addresses, attempt, &mut last_error).await;
            assert_eq!((connected, last_error), want, "{ports:?}");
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
        assert_eq!(first_success([1, 2].into_iter(), attempt, &mut None).await, Some(1));
        assert_eq!(created, [1]);
    }
}
