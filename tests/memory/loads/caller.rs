//! A client of a load. It keeps only the beginning of its answer.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes};
use overlay_tests::wait::now;
use rustix::net::sockopt::{set_socket_linger, set_socket_send_buffer_size};

use super::operations::{NUMBER, Request};
use crate::KIB;
use crate::pace::Client;
use crate::programs::Sidecar;

/// A sidecar may close a connection that has had no whole head for a second, to make room for another.
const PUNCTUAL: Duration = Duration::from_millis(900);
/// Thousands of clients would otherwise use up the machine's memory for sockets.
const SEND_BUFFER_BYTES: usize = 128 * KIB;
const KEPT_BYTES: usize = KIB;

/// What a client does with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conduct {
    Finishes,
    StallsInHead,
    StallsInBody,
    DoesNotRead,
}

pub(super) struct Caller {
    stream: TcpStream,
    conduct: Conduct,
    head: Bytes,
    body: Bytes,
    /// Whether it sends a message on the topic `news` that can't be a repeat.
    is_news: bool,
    connected_at: Instant,
    /// Whether its whole head was sent soon after it had connected.
    is_punctual: bool,
    answer: Vec<u8>,
    has_ended: bool,
    /// The bytes that it has sent and received.
    pub(super) moved: usize,
}

impl Caller {
    /// Connects, and sends nothing yet.
    pub(super) fn connect(sidecar: &Sidecar, request: &Request, number: usize, conduct: Conduct) -> Result<Self> {
        let end = if conduct == Conduct::StallsInHead { "" } else { "\r\n" };
        let head = request.head.replacen(NUMBER, &number.to_string(), 1);
        let head = format!("{head}Authorization: Bearer {}\r\n{end}", sidecar.token).into();
        let withheld = usize::from(conduct == Conduct::StallsInBody);
        let body = request.body.slice(..request.body.len().saturating_sub(withheld));
        let connected_at = now();
        let stream = TcpStream::connect(sidecar.address).context("connecting to the sidecar")?;
        stream.set_nonblocking(true)?;
        set_socket_send_buffer_size(&stream, SEND_BUFFER_BYTES)?;
        // After an ordinary close, its port would stay in use for a minute.
        set_socket_linger(&stream, Some(Duration::ZERO))?;
        let is_news = request.head.starts_with("POST /topics/news ") && !request.head.contains("Idempotency-Key");
        let answer = Vec::new();
        Ok(Self {
            stream,
            conduct,
            head,
            body,
            is_news,
            connected_at,
            is_punctual: false,
            answer,
            has_ended: false,
            moved: 0,
        })
    }

    pub(super) fn is_settled(&self) -> bool {
        self.has_ended || !self.answer.is_empty()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether it has a response that goes on.
    pub(super) fn is_streaming(&self) -> bool {
        !self.has_ended && self.answer.starts_with(b"HTTP/1.1 200") && self.has_in_answer("no-transform")
    }

    pub(super) fn has_published_news(&self) -> bool {
        self.is_news && self.answer.starts_with(b"HTTP/1.1 200")
    }

    pub(super) fn lacks_memory(&self) -> bool {
        self.has_in_answer("memory budget")
    }

    fn has_in_answer(&self, text: &str) -> bool {
        memchr::memmem::find(&self.answer, text.as_bytes()).is_some()
    }

    /// A client that does its part is served, waits, or is refused in a few words.
    pub(super) fn check(&self) -> Result<()> {
        let is_cut_off = self.has_ended && self.answer.is_empty();
        ensure!(!(is_cut_off && self.is_punctual && self.conduct == Conduct::Finishes), "a client got no answer");
        let answer = String::from_utf8_lossy(&self.answer);
        let is_error = answer.starts_with("HTTP/1.1 4") || answer.starts_with("HTTP/1.1 5");
        ensure!(!is_error || self.answer.len() < KEPT_BYTES, "a long error: {answer}");
        ensure!(!answer.starts_with("HTTP/1.1 500"), "{answer}");
        Ok(())
    }

    fn send(&mut self, max_bytes: usize) {
        // If the connection is broken, reading shows whether an answer has come before.
        let mut write = |unsent: &mut Bytes| {
            let sent = self.stream.write(&unsent[..max_bytes.min(unsent.len())]).unwrap_or(0);
            unsent.advance(sent);
            self.moved += sent;
        };
        if !self.head.is_empty() {
            write(&mut self.head);
            self.is_punctual = self.head.is_empty() && self.connected_at.elapsed() < PUNCTUAL;
        }
        if self.head.is_empty() && !self.body.is_empty() {
            write(&mut self.body);
        }
    }

    fn receive(&mut self, max_bytes: usize) {
        let mut buffer = [0; 16 * KIB];
        let reads = self.conduct != Conduct::DoesNotRead;
        let until = self.moved + max_bytes;
        while self.moved < until && !self.has_ended && (reads || self.answer.is_empty()) {
            match if reads { self.stream.read(&mut buffer) } else { self.stream.peek(&mut buffer) } {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Ok(0) | Err(_) => self.has_ended = true,
                Ok(length) => {
                    self.moved += length;
                    self.answer.extend_from_slice(&buffer[..length.min(KEPT_BYTES - self.answer.len())]);
                }
            }
        }
    }
}

impl Client for Caller {
    fn advance(&mut self, max_bytes: usize) -> Result<()> {
        if !self.is_settled() {
            self.send(max_bytes);
        }
        self.receive(max_bytes);
        Ok(())
    }
}
