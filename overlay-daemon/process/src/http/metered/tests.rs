use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use overlay_shared_state::ByteCounter;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::*;
use crate::budget::Priority;
use crate::http::pool::{Pool, SOCKET_BYTES};
use crate::http::{RECEIVE_BUFFER_BYTES, Tunnel};

const LIMIT: usize = 4 << 20;
const CONNECTION_BYTES: usize = SOCKET_BYTES + RECEIVE_BUFFER_BYTES;

fn limited() -> Arc<Pool> {
    Pool::new(Arc::new(Budget::fixed(ByteCounter::default(), LIMIT as u64, ())), false)
}

async fn connect(pool: &Arc<Pool>) -> (MeteredStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let is_limited = pool.budget.limit().is_some();
    if is_limited {
        limit_new_sockets(&listener);
    }
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    stream.writable().await.unwrap();
    (MeteredStream::new(stream, pool.open_account().unwrap(), is_limited), client)
}

/// Writes until the socket takes no more, and returns how much it has taken.
async fn fill(stream: &mut MeteredStream) -> usize {
    let mut total = 0;
    let mut write = |cx: &mut Context<'_>| {
        while let Poll::Ready(written) = Pin::new(&mut *stream).poll_write(cx, &[0; 20_000]) {
            total += written.unwrap();
        }
        Poll::Ready(())
    };
    tokio::task::unconstrained(poll_fn(&mut write)).await;
    total
}

fn used(pool: &Pool) -> usize {
    pool.budget.counter().total().try_into().unwrap()
}

#[tokio::test]
async fn the_kernel_holds_little_for_a_client_that_does_not_read() {
    for pool in [limited(), Pool::new(Arc::default(), false)] {
        let (mut stream, client) = connect(&pool).await;
        let written = fill(&mut stream).await;
        let unsent = written - usize::try_from(rustix::io::ioctl_fionread(&client).unwrap()).unwrap();
        assert!(unsent <= 4 * PACKET_BYTES, "{unsent}");
    }
}

#[tokio::test]
async fn an_unread_tunnel_closes_while_other_work_waits_for_its_memory() {
    let pool = limited();
    let budget = &pool.budget;
    let (mut stream, _client) = connect(&pool).await;
    fill(&mut stream).await;
    let own_memory = budget.counter().child();
    let endless = tokio::io::join(tokio::io::repeat(0), tokio::io::sink());
    let tunnel = Tunnel::new(endless, own_memory.clone(), own_memory.count(2 * LIMIT));
    assert!(budget.lacks_room());
    tokio::select! {
        closed = timeout(Duration::from_secs(60), tunnel.run(&mut stream, budget)) => closed.unwrap(),
        never = budget.run() => match never {},
    }
    assert!(stream.is_evicted());
}

#[tokio::test]
async fn what_is_unsent_counts_until_the_client_has_read_it() {
    let pool = limited();
    let (mut stream, mut client) = connect(&pool).await;
    assert_eq!(used(&pool), CONNECTION_BYTES);
    let mut received = vec![0; fill(&mut stream).await];
    assert!(used(&pool) > CONNECTION_BYTES);
    tokio::try_join!(stream.flush(), client.read_exact(&mut received)).unwrap();
    assert_eq!(used(&pool), CONNECTION_BYTES);
    drop(stream);
    assert_eq!(used(&pool), 0);
}

#[tokio::test]
async fn an_overdraft_closes_a_stalled_connection_and_not_one_that_is_read() {
    let pool = limited();
    let (mut stalled, _unread) = connect(&pool).await;
    let (mut bystander, mut client) = connect(&pool).await;
    let mut writing = pin!(async {
        while stalled.write_all(&[0; 20_000]).await.is_ok() {}
        stalled.is_evicted()
    });
    let _overdraft = pool.budget.count(2 * LIMIT);
    let mut exchanges = pin!(async {
        loop {
            bystander.write_all(b"a").await.unwrap();
            client.read_u8().await.unwrap();
        }
    });
    tokio::select! {
        is_evicted = &mut writing => assert!(is_evicted),
        () = &mut exchanges => {}
    }
    assert_eq!(pool.budget.disconnects(), 1);
}

#[tokio::test]
async fn new_connections_close_no_stalled_connection() {
    // A tiny budget has too little headroom for the spares.
    const SMALL_SIDECAR: u64 = 24 << 20;
    let pool = Pool::new(Arc::new(Budget::fixed(ByteCounter::default(), SMALL_SIDECAR, ())), false);
    let (mut download, _slow_client) = connect(&pool).await;
    fill(&mut download).await;
    let _accounts: Vec<_> = std::iter::from_fn(|| pool.open_account()).collect();
    assert!(used(&pool) as u64 > Priority::Brief.threshold(SMALL_SIDECAR));
    fill(&mut download).await;
    assert_eq!(pool.budget.disconnects(), 0);
}

#[test]
fn a_truncated_write_keeps_the_order_of_its_parts() {
    let parts = [b"ab", b"cd", b"ef"].map(|part| IoSlice::new(part));
    let bytes: Vec<u8> = truncate(&parts, 3).iter().flat_map(|part| part.to_vec()).collect();
    assert_eq!(bytes, b"abc");
}

#[tokio::test]
async fn the_kernel_holds_little_of_a_body_until_that_is_read() {
    let pool = limited();
    let (mut stream, client) = connect(&pool).await;
    client.writable().await.unwrap();
    assert!(client.try_write(&[0; 100_000]).unwrap() >= LARGE_BODY_BYTES);
    stream.get_ref().readable().await.unwrap();
    assert!(rustix::io::ioctl_fionread(stream.get_ref()).unwrap() <= RECEIVE_BUFFER_BYTES as u64);

    stream.read_exact(&mut [0; LARGE_BODY_BYTES]).await.unwrap();
    assert_eq!(SockRef::from(stream.get_ref()).recv_buffer_size().unwrap(), LARGE_BUFFER_SIZE);
    assert!(used(&pool) > LARGE_BUFFER_SIZE);
}

#[tokio::test]
async fn only_a_kernel_that_fills_send_buffers_gets_small_ones() {
    for fills_send_buffers in [false, true] {
        let (stream, _client) = connect(&Pool::new(Arc::clone(&limited().budget), fills_send_buffers)).await;
        let size = SockRef::from(stream.get_ref()).send_buffer_size().unwrap();
        assert_eq!(size == SEND_BUFFER_SIZE, fills_send_buffers, "{size}");
    }
}
