//! Notifies a program of a new version with a POST, such as Prometheus' `/-/reload`.
//!
//! A 2xx status accepts the version. A closed port or a 503 means that the program is not ready, and the follower
//! retries. Anything else refuses the version. The request goes only to loopback, without a proxy or redirects.

use std::future::pending;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::failure::Failure;

/// Only this many bytes of a refusal's body are read.
const MAX_BODY_BYTES: usize = 4_096;

/// An `http` URL on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotifyUrl {
    /// The addresses to try, in order. `localhost` has two, since the program may listen on only IPv4 or IPv6.
    addresses: Vec<SocketAddr>,
    /// Supplies the path, the query and the `Host` header.
    uri: Uri,
}

/// The error for a text that is not a [`NotifyUrl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be an http URL on loopback, such as http://127.0.0.1:9090/-/reload. For anything else, use --exec")]
pub struct InvalidUrl;

impl FromStr for NotifyUrl {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let uri: Uri = text.parse().map_err(|_| InvalidUrl)?;
        if uri.scheme_str() != Some("http") {
            return Err(InvalidUrl);
        }
        let authority = uri.authority().ok_or(InvalidUrl)?;
        let host = authority.host();
        // Only `HOST` and `HOST:PORT` are allowed, without user information. The check for `@` catches a user name that
        // begins with the host, as in `localhost@localhost:80`.
        let port = match authority.as_str().strip_prefix(host) {
            Some("") => 80,
            Some(_) if !authority.as_str().contains('@') => authority.port_u16().ok_or(InvalidUrl)?,
            _ => return Err(InvalidUrl),
        };
        // Names are never resolved, so DNS can't send the request to another machine.
        let hosts: Vec<IpAddr> = if host.eq_ignore_ascii_case("localhost") {
            vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
        } else {
            vec![host.trim_matches(['[', ']']).parse().ok().filter(IpAddr::is_loopback).ok_or(InvalidUrl)?]
        };
        Ok(Self { addresses: hosts.into_iter().map(|host| SocketAddr::new(host, port)).collect(), uri })
    }
}

impl NotifyUrl {
    /// Sends the request. `time_limit` applies once to connecting, and once more to the answer.
    ///
    /// Error messages name only the path, since the query may have a secret.
    pub(super) async fn post(&self, time_limit: Duration) -> Result<(), Failure> {
        let path = self.uri.path();
        let Ok(Ok(stream)) = timeout(time_limit, TcpStream::connect(&self.addresses[..])).await else {
            return Err(Failure::NotReady(format!("nothing listens on {} yet", self.authority())));
        };
        // The program was listening. So a broken connection or a timeout counts against the version, as a refusal.
        let (status, body) = match timeout(time_limit, self.exchange(stream)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => return Err(Failure::Refused(format!("{path} gave no answer: {error}"))),
            Err(_) => return Err(Failure::Refused(format!("{path} gave no answer within {time_limit:?}"))),
        };
        if status.is_success() {
            return Ok(());
        }
        let body = String::from_utf8_lossy(&body);
        let separator = if body.trim().is_empty() { "" } else { ": " };
        let reason = format!("{path} answered {}{separator}{}", status.as_u16(), body.trim());
        // Prometheus answers 503 while it starts.
        Err(if status == StatusCode::SERVICE_UNAVAILABLE {
            Failure::NotReady(reason)
        } else {
            Failure::Refused(reason)
        })
    }

    fn authority(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }

    /// Sends the POST. Returns the status and, unless that is 2xx, the start of the body.
    async fn exchange(
        &self,
        stream: TcpStream,
    ) -> Result<(StatusCode, Vec<u8>), Box<dyn std::error::Error + Send + Sync>> {
        let path_and_query = match self.uri.query() {
            Some(query) => format!("{}?{query}", self.uri.path()),
            None => self.uri.path().to_owned(),
        };
        let request = Request::post(path_and_query).header(HOST, self.authority()).header(CONNECTION, "close");
        let request = request.header(CONTENT_LENGTH, 0).body(Empty::<Bytes>::new())?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let answer = async {
            let mut response = sender.send_request(request).await?;
            let mut body = Vec::new();
            // The body only explains a failure. If it breaks off, the status and the part so far are still used.
            while !response.status().is_success() && body.len() < MAX_BODY_BYTES {
                let Some(Ok(frame)) = response.frame().await else { break };
                body.extend_from_slice(&frame.into_data().unwrap_or_default());
            }
            body.truncate(MAX_BODY_BYTES);
            Ok((response.status(), body))
        };
        // hyper's connection must be polled too. Its result is ignored, since the request sees every failure. `drive`
        // never completes, so a connection that closes first can't cancel the reading of the answer.
        let drive = async {
            let _ = connection.await;
            pending().await
        };
        tokio::select! {
            answer = answer => answer,
            never = drive => never,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_can_be_notified() {
        for good in ["http://127.0.0.1:9090/-/reload", "http://localhost", "http://[::1]:80/a?b=c"] {
            assert!(good.parse::<NotifyUrl>().is_ok(), "{good}");
        }
        for bad in [
            "127.0.0.1:9090",
            "https://127.0.0.1/",
            "http://192.0.2.1/",
            "http://localhost.example/",
            "http://localhost@example.org/",
            "http://localhost:secret@localhost:80/",
            "http://127.0.0.1:99999/",
        ] {
            assert_eq!(bad.parse::<NotifyUrl>(), Err(InvalidUrl), "{bad}");
        }
    }
}
