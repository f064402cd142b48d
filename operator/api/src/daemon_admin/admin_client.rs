//! An HTTP client for a daemon's admin server, which has `/readyz` and `/metrics`.

use std::net::SocketAddr;

use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Sends a GET request on a new connection.
///
/// Returns `None` if there is no valid HTTP response, or if its body is larger than `max_bytes`: another
/// program can listen on the address. The caller must set a timeout.
pub async fn get(admin: SocketAddr, path: &str, max_bytes: usize) -> Option<(StatusCode, String)> {
    get_over(TcpStream::connect(admin).await.ok()?, &admin.to_string(), path, max_bytes).await
}

/// [`get`] on a connection to `host` that is open already.
pub async fn get_over(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    host: &str,
    path: &str,
    max_bytes: usize,
) -> Option<(StatusCode, String)> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    let request = Request::get(path).header(HOST, host).body(Empty::<Bytes>::new()).ok()?;
    let response = async {
        let response = sender.send_request(request).await.ok()?;
        let status = response.status();
        let body = Limited::new(response.into_body(), max_bytes).collect().await.ok()?.to_bytes();
        Some((status, String::from_utf8_lossy(&body).into_owned()))
    };
    tokio::pin!(response, connection);
    tokio::select! {
        biased;
        response = &mut response => response,
        // The daemon closes the connection after its response, which has arrived completely by then.
        _ = &mut connection => response.await,
    }
}
