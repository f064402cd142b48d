//! HTTP GET for probes and metrics on loopback, and reading Prometheus' text format. It uses no client
//! library, since the server is under test.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result};

use crate::wait::DEADLINE;

/// An answer.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Status code.
    pub status: u16,
    /// Body.
    pub body: String,
}

impl Answer {
    /// Parses a whole response without chunks.
    pub(crate) fn parse(response: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(response);
        let (head, body) = text.split_once("\r\n\r\n").context("an answer without an end of headers")?;
        let status = head.split_whitespace().nth(1).context("an answer without a status")?.parse()?;
        Ok(Self { status, body: body.to_owned() })
    }
}

/// Sends GET and reads the answer.
///
/// # Errors
/// The server does not answer, or not in HTTP.
pub fn get(address: SocketAddr, path: &str) -> Result<Answer> {
    // HTTP/1.0: the server closes the connection after the answer, and never sends chunks.
    send(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"))
}

/// The same with a token.
///
/// # Errors
/// As [`get`].
pub fn get_with(address: SocketAddr, path: &str, token: &str) -> Result<Answer> {
    send(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\r\n"))
}

/// Sends POST with a token, and reads the answer.
///
/// # Errors
/// As [`get`].
pub fn post(address: SocketAddr, path: &str, token: &str, body: &str) -> Result<Answer> {
    let length = body.len();
    let headers = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}");
    send(address, &format!("POST {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}"))
}

/// Sends a request of HTTP/1.0 as it is, and reads the answer.
///
/// # Errors
/// As [`get`].
pub fn send(address: SocketAddr, request: &str) -> Result<Answer> {
    let mut stream = TcpStream::connect_timeout(&address, DEADLINE)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    stream.set_write_timeout(Some(DEADLINE))?;
    stream.write_all(request.as_bytes())?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    Answer::parse(&bytes)
}

/// The sum of a metric over its labels. `None` if there is no sample.
pub fn metric_sum(exposition: &str, name: &str) -> Option<f64> {
    let samples: Vec<f64> = exposition
        .lines()
        .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])))
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
        .collect();
    (!samples.is_empty()).then(|| samples.iter().sum())
}

/// The first sample of a metric with this label, written `name="value"`.
///
/// # Errors
/// There is no such sample.
pub fn sample(exposition: &str, name: &str, label: &str) -> Result<f64> {
    let series = format!("{name}{{");
    let line = exposition.lines().find(|line| line.starts_with(&series) && line.contains(label));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).with_context(|| format!("no {name} with {label}"))
}
