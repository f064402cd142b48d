//! Reaches a daemon through a sidecar, which has the certificate for it: `GET /session`, and then the bytes of a session.

use std::io;
use std::net::SocketAddr;

use overlay_transport::{connect_tcp, resolve};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::timeouts;
use crate::token::Token;

/// The protocol in the header `Upgrade`.
#[doc(hidden)]
pub const TUNNEL_PROTOCOL: &str = "oap/1";
/// The most bytes of the sidecar's answer that are read.
const MAX_ANSWER_BYTES: u64 = 4_096;

#[derive(Clone, Debug)]
pub(crate) struct Tunnel {
    pub(crate) url: String,
    pub(crate) token: Token,
}

impl Tunnel {
    pub(crate) async fn open(&self) -> io::Result<TcpStream> {
        let address = self.url.strip_prefix("http://").map(|rest| rest.trim_end_matches('/'));
        let is_address =
            |text: &&str| text.contains(':') && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
        let address =
            address.filter(is_address).ok_or_else(|| io::Error::other("a sidecar's URL is http://HOST:PORT"))?;
        let addresses = resolve(address).await?;
        timeout(timeouts::HELLO, self.upgrade(address, addresses)).await?
    }

    async fn upgrade(&self, address: &str, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
        let token = self.token.read().map_err(io::Error::other)?;
        let mut stream = connect_tcp(addresses).await?;
        stream.set_nodelay(true)?;
        let head = format!(
            "GET /session HTTP/1.1\r\nhost: {address}\r\nconnection: upgrade\r\nupgrade: {TUNNEL_PROTOCOL}\r\n"
        );
        stream.write_all(&[head.as_bytes(), b"authorization: Bearer ", &token, b"\r\n\r\n"].concat()).await?;
        // A daemon says nothing before HELLO, so the buffer takes only the sidecar's answer.
        let mut answer = BufReader::new((&mut stream).take(MAX_ANSWER_BYTES));
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && answer.read_line(&mut head).await? > 0 {}
        let problem = serde_json::from_slice::<serde_json::Value>(answer.buffer()).unwrap_or_default();
        match head.split(' ').nth(1) {
            Some("101") => Ok(stream),
            _ => Err(io::Error::other(crate::printable(problem["detail"].as_str().unwrap_or("this is no sidecar")))),
        }
    }
}
