//! One HTTP request and its response, which advance at the client's pace.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes};
use serde_json::Value;

use crate::KIB;
use crate::pace::Client;

/// Takes the body of a successful response as it arrives.
pub(crate) trait Body {
    fn extend(&mut self, bytes: &[u8]) -> Result<()>;
}

/// A request on a connection of its own. It uses HTTP/1.0, so that no response comes in chunks.
pub(crate) struct Exchange<B> {
    /// None once the response has ended.
    stream: Option<TcpStream>,
    unsent: Bytes,
    /// The head of the response while it is incomplete, and then the body of a refusal.
    text: Vec<u8>,
    status: Option<u16>,
    /// The bytes that `Content-Length` still announces.
    remaining: Option<usize>,
    pub(crate) body: B,
}

impl<B: Body> Exchange<B> {
    /// Connects, and sends the head of a request.
    pub(crate) fn begin(address: SocketAddr, head: &str, content: Bytes, body: B) -> Result<Self> {
        let mut stream = TcpStream::connect(address).context("connecting to the sidecar")?;
        stream.write_all(head.as_bytes())?;
        stream.set_nonblocking(true)?;
        Ok(Self { stream: Some(stream), unsent: content, text: Vec::new(), status: None, remaining: None, body })
    }

    pub(crate) fn status(&self) -> Option<u16> {
        self.status
    }

    pub(crate) fn is_admitted(&self) -> bool {
        matches!(self.status, Some(200 | 201))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.stream.is_none()
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent.len()
    }

    /// The cause that a refusal names.
    pub(crate) fn cause(&self) -> Option<String> {
        let problem: Value = serde_json::from_slice(&self.text).ok()?;
        problem["detail"].as_str().filter(|detail| !detail.is_empty()).map(str::to_owned)
    }

    fn send(&mut self, max_bytes: usize) {
        let Some(stream) = &mut self.stream else { return };
        if self.unsent.is_empty() || self.status.is_some() {
            return;
        }
        // If the connection is broken, reading shows whether an answer has come before.
        let sent = stream.write(&self.unsent[..max_bytes.min(self.unsent.len())]).unwrap_or(0);
        self.unsent.advance(sent);
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<()> {
        if self.status.is_none() {
            self.text.extend_from_slice(bytes);
            let Some(length) = self.text.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(()) };
            let received = std::mem::take(&mut self.text);
            let head = str::from_utf8(&received[..length])?;
            self.status = Some(head.split(' ').nth(1).context("a response without a status")?.parse()?);
            let announced = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            self.remaining = announced.map(str::parse).transpose()?;
            return self.receive(&received[length + 4..]);
        }
        if self.is_admitted() {
            self.body.extend(bytes)?;
        } else {
            self.text.extend_from_slice(bytes);
        }
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(bytes.len()));
        if self.remaining == Some(0) { self.end() } else { Ok(()) }
    }

    /// Under pressure, a request may be refused, but only with 413, 429 or 503 and a cause.
    fn end(&mut self) -> Result<()> {
        self.stream = None;
        let status = self.status.context("the sidecar has closed a connection without an answer")?;
        ensure!(self.remaining.unwrap_or(0) == 0, "the sidecar has cut a response short");
        let is_refused = matches!(status, 413 | 429 | 503) && self.cause().is_some();
        ensure!(self.is_admitted() || is_refused, "a request got {status}: {}", String::from_utf8_lossy(&self.text));
        Ok(())
    }
}

impl<B: Body> Client for Exchange<B> {
    fn advance(&mut self, max_bytes: usize) -> Result<()> {
        self.send(max_bytes);
        let mut buffer = [0; 64 * KIB];
        let mut allowance = max_bytes;
        while allowance > 0
            && let Some(stream) = &mut self.stream
        {
            match stream.read(&mut buffer[..allowance.min(64 * KIB)]) {
                Ok(0) => self.end()?,
                Ok(length) => {
                    allowance -= length;
                    self.receive(&buffer[..length])?;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => bail!("a connection to the sidecar has failed: {error}"),
            }
        }
        Ok(())
    }
}

/// Checks that at least `minimum` requests were admitted, and prints how many.
pub(crate) fn ensure_admitted<B: Body>(what: &str, crowd: &[Exchange<B>], minimum: usize) -> Result<()> {
    let admitted = crowd.iter().filter(|exchange| exchange.is_admitted()).count();
    let cause = crowd.iter().find_map(Exchange::cause).map(|cause| format!("; the first refusal says: {cause}"));
    let summary = format!("{admitted} of {} {what} are admitted{}", crowd.len(), cause.unwrap_or_default());
    ensure!(admitted >= minimum, "at least {minimum} must be served, but only {summary}");
    println!("{summary}");
    Ok(())
}
