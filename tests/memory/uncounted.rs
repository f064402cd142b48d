//! A kind of record that nobody counts leads to 503, and not to a kill.
//!
//! The sidecar has no such kind on purpose. So this test program runs itself as a server with the sidecar's HTTP server and
//! budget, and with one route that forgets to count its records.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use axum::Router;
use axum::body::Body;
use axum::http::StatusCode;
use axum::routing::get;
use bytes::Bytes;
use futures::{StreamExt, stream};
use overlay_process::budget::{Allocator, Budget, Priority};
use overlay_process::http::{self, Limits, Routes, WhenFull};
use overlay_shared_state::ByteCounter;
use overlay_tests::process::Process;
use overlay_tests::wait;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::container::Container;
use crate::exchange::{Exchange, ensure_admitted};
use crate::programs::listening_address;
use crate::{KIB, MIB, pace};

const RECORD_BYTES: usize = 256 * KIB;
/// Tells the test program to be the server.
const IS_SERVER: &str = "OVERLAY_UNCOUNTED_SERVER";

#[test]
fn records_that_nobody_counts_lead_to_503() -> Result<()> {
    if std::env::var_os(IS_SERVER).is_some() {
        return tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve());
    }
    Container::run(64 * MIB, |container| {
        let folder = tempfile::tempdir()?;
        let program = std::env::current_exe()?;
        let mut server = Process::start("the server", Path::new("env"), &folder.path().join("log"), |command| {
            command.args(container.cgroup.launcher()).arg(&program).args(["uncounted::", "--nocapture"]);
            // With this, glibc's malloc returns a freed record at once (mallopt(3)).
            command.env(IS_SERVER, "1").env("MALLOC_MMAP_THRESHOLD_", "65536");
        })?;
        let address = listening_address(&mut server)?;

        // The records of these requests would take twice the container.
        let mut crowd = Vec::new();
        for _ in 0..5 {
            crowd.extend(request_records(address, 100)?);
        }
        ensure_admitted("requests with an uncounted record", &crowd, 150)?;
        ensure!(server.log().contains("has no room, so new work is refused"), "{}", server.log());
        pace::prompt_round(&mut crowd)?;
        ensure!(!crowd.iter().any(|it| it.is_admitted() && it.has_ended()), "the server has ended an open response");

        drop(crowd);
        wait::until_true("the server to admit work again", || {
            Ok(request_records(address, 100)?.iter().all(Exchange::is_admitted))
        })
    })
}

/// Sends requests, and waits until each is admitted or refused.
fn request_records(address: SocketAddr, count: usize) -> Result<Vec<Exchange<Vec<u8>>>> {
    let begin = |_| Exchange::begin(address, "GET / HTTP/1.0\r\n\r\n", Bytes::new(), Vec::new());
    let mut crowd = (0..count).map(begin).collect::<Result<Vec<_>>>()?;
    pace::promptly_until("an answer", &mut crowd, |it| it.is_admitted() || it.has_ended())?;
    Ok(crowd)
}

async fn serve() -> Result<()> {
    let allocator = Allocator::Returning { start: || true, allocated: || None };
    let budget = Arc::new(Budget::of_process(ByteCounter::default(), None, allocator, ()));
    let of_route = Arc::clone(&budget);
    let hold_record = async move || {
        let Some(counted) = of_route.evict_and_admit(Priority::Lasting, KIB) else {
            return Err((StatusCode::SERVICE_UNAVAILABLE, r#"{"detail":"the memory budget is used up"}"#));
        };
        let uncounted = vec![1_u8; RECORD_BYTES];
        let until_closed = stream::once(async move {
            let _held = (counted, uncounted);
            std::future::pending().await
        });
        Ok(Body::from_stream(stream::iter([Ok::<_, Infallible>("held")]).chain(until_closed)))
    };
    let routes = Routes::from(Router::new().route("/", get(hold_record))).with_budget(budget);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    eprintln!("\nlistening on http://{}", listener.local_addr()?);
    let limits = Limits { max_connections: 1_024, when_full: WhenFull::Wait, total_timeout: None, ..Limits::default() };
    http::serve(listener, routes, limits, |_| {}, CancellationToken::new()).await;
    Ok(())
}
