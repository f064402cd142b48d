//! Looks up the addresses of names, with a limit on the lookups that run at once.
//!
//! The system's resolver blocks a thread, and can't be cancelled. While no name server answers, each caller gives up its
//! lookup after a timeout and starts another. In a process with many callers, such as the operator with its clients or a
//! daemon with its peers, the abandoned lookups would take ever more threads. So a lookup
//! waits for a slot before it gets a thread, and keeps that slot until the resolver returns.
//!
//! While the first name server is silent, each query takes 5 s, and a name with search domains needs several. That is
//! longer than most callers wait, so a late answer is kept for their next attempt, much as in RFC 8767. It is also
//! kept while lookups fail, until one says that the name has no address.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::system::threads;

/// It is longer than the 5 s after which glibc asks the second name server. It is shorter than the 10 s of a request,
/// whose error can then name DNS.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// A caller that can't use a late answer waits for the queries of all search domains.
const FRESH_LOOKUP_TIMEOUT: Duration = Duration::from_secs(40);
/// How long to wait for a lookup if there is an earlier answer.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// The most names whose answers are kept. A further name replaces one of them.
const MAX_NAMES: usize = 4_096;
/// The texts of `EAI_NONAME` and `EAI_NODATA` in glibc, musl and macOS. The standard library passes on no code.
const NO_SUCH_NAME: [&str; 6] = [
    "Name or service not known",
    "No address associated with hostname",
    "Name does not resolve",
    "Name has no usable address",
    "nodename nor servname provided, or not known",
    "No address associated with nodename",
];

/// All callers in a process share these slots.
static SLOTS: Semaphore = Semaphore::const_new(64);
/// The last known addresses of each name.
static LAST_ANSWERS: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

/// The addresses of `HOST:PORT`.
///
/// Call it before `TcpStream::connect`, which would look a name up without a slot.
///
/// # Errors
/// The name has no port, the system's resolver can't resolve it in time, or no thread can start.
pub async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    timeout(FRESH_LOOKUP_TIMEOUT, look_up(name, ask_system)).await.map_err(|_| no_answer())?
}

/// Like [`resolve`], but returns the last answer if the lookup is slow or the name servers fail. Somebody else may have
/// such an address by now, so the caller must authenticate the other side.
///
/// # Errors
/// As [`resolve`].
pub async fn resolve_or_stale(name: &str) -> io::Result<Vec<SocketAddr>> {
    or_stale(name, look_up(name, ask_system)).await
}

async fn or_stale(
    name: &str,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>,
) -> io::Result<Vec<SocketAddr>> {
    let limit = if last_answer(name).is_some() { REFRESH_TIMEOUT } else { LOOKUP_TIMEOUT };
    let answer = timeout(limit, lookup).await.unwrap_or_else(|_| Err(no_answer()));
    // If the name no longer exists, the lookup has removed its last answer.
    answer.or_else(|error| {
        let Some(addresses) = last_answer(name) else { return Err(error) };
        tracing::debug!(name, %error, "using the last known addresses");
        Ok(addresses)
    })
}

/// Runs `ask`, and keeps its answer even if the caller has given up by then.
async fn look_up(
    name: &str,
    ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    // A numeric address needs no resolver, so it works even while all slots are taken.
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    let name = name.to_owned();
    let lookup = move || {
        let answer = ask(&name);
        keep_answer(name, &answer);
        answer
    };
    in_slot(&SLOTS, lookup).await
}

/// Fails with `NotFound` if the name has no address. After any other error, its addresses are unknown.
fn ask_system(name: &str) -> io::Result<Vec<SocketAddr>> {
    match name.to_socket_addrs() {
        Ok(addresses) => Ok(addresses.collect()),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Err(error),
        Err(error) => {
            let message = format!("{error} (DNS)");
            let is_absent = NO_SUCH_NAME.iter().any(|text| message.contains(text));
            Err(io::Error::new(if is_absent { io::ErrorKind::NotFound } else { io::ErrorKind::Other }, message))
        }
    }
}

fn no_answer() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "DNS gave no answer in time: check the name servers in /etc/resolv.conf")
}

fn last_answer(name: &str) -> Option<Vec<SocketAddr>> {
    LAST_ANSWERS.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
}

fn keep_answer(name: String, answer: &io::Result<Vec<SocketAddr>>) {
    if answer.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
        return;
    }
    let mut answers = LAST_ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.remove(&name);
    let Ok(addresses) = answer else { return };
    if answers.len() == MAX_NAMES {
        answers.pop_first();
    }
    answers.insert(name, addresses.clone());
}

async fn in_slot<T: Send + 'static>(
    slots: &'static Semaphore,
    lookup: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let slot = slots.acquire().await.map_err(io::Error::other)?;
    // This doesn't wait for a thread: the callers try again, and an earlier answer may serve them meanwhile.
    let running = threads::start(move || {
        let result = lookup();
        drop(slot);
        result
    })?;
    running.await?
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_abandoned_lookup_keeps_its_slot_until_it_ends() {
        static ONE_SLOT: Semaphore = Semaphore::const_new(1);
        let (answer, hanging) = mpsc::sync_channel::<()>(1);
        let abandoned = in_slot(&ONE_SLOT, move || hanging.recv().map_err(io::Error::other));
        assert!(abandoned.now_or_never().is_none());
        assert_eq!(ONE_SLOT.available_permits(), 0);

        answer.send(()).unwrap();
        assert_eq!(in_slot(&ONE_SLOT, || Ok(7)).await.unwrap(), 7);
    }

    fn addresses(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    #[tokio::test(start_paused = true)]
    async fn the_answer_of_the_second_name_server_is_in_time() {
        let second_server = tokio::time::sleep(Duration::from_millis(5_300)).map(|()| Ok(addresses(1)));
        assert_eq!(or_stale("second:1", second_server).await.unwrap(), addresses(1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_serves_while_lookups_are_slow() {
        let name = "late:1";
        let (answer, slow) = mpsc::sync_channel(1);
        assert!(look_up(name, move |_| slow.recv().unwrap()).now_or_never().is_none());
        answer.send(Ok(addresses(1))).unwrap();
        while last_answer(name).is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!(or_stale(name, pending()).await.unwrap(), addresses(1));
        let impatient = timeout(Duration::from_secs(1), or_stale(name, pending()));
        assert_eq!(impatient.await.unwrap().unwrap(), addresses(1));

        // Each lookup ends before its timeout begins, since the paused clock doesn't wait for a thread.
        let answered = async |answer| or_stale(name, ready(look_up(name, |_| answer).await)).await;
        assert_eq!(answered(Ok(addresses(2))).await.unwrap(), addresses(2));
        assert_eq!(answered(Err(io::Error::other("SERVFAIL"))).await.unwrap(), addresses(2));
        answered(Err(io::ErrorKind::NotFound.into())).await.unwrap_err();
        let error = or_stale(name, pending()).await.unwrap_err();
        assert!(error.to_string().contains("DNS"), "{error}");
    }
}
