use std::future::poll_fn;
use std::pin::pin;

use overlay_sync::ByteCounter;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const LIMIT: usize = 1 << 20;

fn limited() -> Arc<Meter> {
    Meter::new(Arc::new(Budget::fixed(ByteCounter::default(), LIMIT as u64, ())))
}

async fn connect(meter: &Arc<Meter>) -> (MeteredStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    stream.writable().await.unwrap();
    (MeteredStream::new(stream, Arc::clone(meter)), client)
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

fn used(meter: &Meter) -> usize {
    meter.budget.counter().total().try_into().unwrap()
}

#[tokio::test]
async fn the_kernel_holds_little_for_a_client_that_does_not_read() {
    for meter in [limited(), Meter::new(Arc::default())] {
        let (mut stream, client) = connect(&meter).await;
        let written = fill(&mut stream).await;
        let unsent = written - usize::try_from(rustix::io::ioctl_fionread(&client).unwrap()).unwrap();
        assert!(unsent <= 4 * PACKET_BYTES, "{unsent}");
    }
}

#[tokio::test]
async fn what_is_unsent_counts_until_the_client_has_read_it() {
    let meter = limited();
    let (mut stream, mut client) = connect(&meter).await;
    assert_eq!(used(&meter), CONNECTION_BYTES);
    let mut received = vec![0; fill(&mut stream).await];
    assert!(used(&meter) > CONNECTION_BYTES);
    tokio::try_join!(stream.flush(), client.read_exact(&mut received)).unwrap();
    assert_eq!(used(&meter), CONNECTION_BYTES);
    drop(stream);
    assert_eq!(used(&meter), 0);
}

#[tokio::test]
async fn an_overdraft_closes_a_stalled_connection_and_not_one_that_is_read() {
    let meter = limited();
    let (mut stalled, _unread) = connect(&meter).await;
    let (mut bystander, mut client) = connect(&meter).await;
    let mut writing = pin!(async {
        while stalled.write_all(&[0; 20_000]).await.is_ok() {}
        stalled.is_evicted()
    });
    let _overdraft = meter.budget.count(LIMIT + 1);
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
    assert_eq!(meter.budget.disconnects(), 1);
}

#[tokio::test]
async fn refused_uploads_close_no_stalled_connection() {
    let meter = limited();
    let (mut download, _slow_client) = connect(&meter).await;
    fill(&mut download).await;
    let mut uploads = Vec::new();
    while used(&meter) < 2 * LIMIT {
        let (mut stream, mut client) = connect(&meter).await;
        client.write_all(b"a").await.unwrap();
        stream.read_u8().await.unwrap();
        stream.handle_lingering();
        stream.handle_refused_upload();
        uploads.push((stream, client));
    }
    fill(&mut download).await;
    assert_eq!(meter.budget.disconnects(), 0);
}

#[test]
fn a_truncated_write_keeps_the_order_of_its_parts() {
    let parts = [b"ab", b"cd", b"ef"].map(|part| IoSlice::new(part));
    let bytes: Vec<u8> = truncate(&parts, 3).iter().flat_map(|part| part.to_vec()).collect();
    assert_eq!(bytes, b"abc");
}

#[tokio::test]
async fn refused_uploads_hold_up_new_connections_only_while_memory_is_short() {
    let meter = Meter::new(Arc::new(Budget::fixed(ByteCounter::default(), 32 << 20, ())));
    let mut uploads = Vec::new();
    for _ in 0..9 {
        let (mut stream, client) = connect(&meter).await;
        stream.handle_refused_upload();
        uploads.push((stream, client));
    }
    assert!(!meter.is_flooded());
    let _others = meter.budget.count(31 << 20);
    assert!(meter.is_flooded());
    uploads[0].0.handle_drained_upload();
    assert!(!meter.is_flooded());
    uploads[0].0.handle_refused_upload();
    uploads.pop();
    assert!(!meter.is_flooded());
}
