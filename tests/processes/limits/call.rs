//! One command, or one HTTP request to a sidecar of its own. Dropping the call ends its process, and with that its
//! retries.

use std::io::Write;
use std::net::TcpStream;

use anyhow::{Result, ensure};
use overlay_tests::process::Process;
use overlay_tests::{programs, wait};

use super::site::{Site, Subject};
use super::tap::Tap;
use crate::sidecar::Sidecar;

#[derive(Clone, Copy, Debug)]
pub(super) enum Via {
    /// The arguments of `overlay-daemon`.
    Command(&'static str),
    /// A method and a path.
    Http(&'static str),
}

enum Client {
    Command(Process),
    Http { connection: TcpStream, sidecar: Sidecar },
}

pub(super) struct Call {
    client: Client,
    tap: Tap,
}

impl Call {
    pub(super) fn start(site: &Site, via: Via, subject: &Subject) -> Result<Self> {
        let daemon = &site.daemons[0];
        // A command finds its token beside the socket.
        let socket = daemon.socket.with_file_name(&subject.key);
        let tap = Tap::start(&socket, &daemon.socket)?;
        let log = subject.file.with_extension("log");
        let client = match via {
            Via::Command(template) => {
                Client::Command(Process::start(template, &programs::built("overlay-daemon")?, &log, |command| {
                    command.args(subject.words(template)).arg("--socket").arg(&socket);
                })?)
            }
            Via::Http(template) => {
                let sidecar = Sidecar::at(&socket, &log)?;
                let token = String::from_utf8(daemon.token()?.to_vec())?;
                let has_body = template.starts_with("PUT") || template.starts_with("POST /topics");
                let body = if has_body { subject.key.as_str() } else { "" };
                let line = subject.words(template).join(" ");
                let headers =
                    format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {}", body.len());
                let mut connection = TcpStream::connect(sidecar.address)?;
                connection.write_all(format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())?;
                connection.set_nonblocking(true)?;
                Client::Http { connection, sidecar }
            }
        };
        Ok(Self { client, tap })
    }

    pub(super) fn start_all(site: &Site, via: Via, subjects: &[Subject]) -> Result<Vec<Self>> {
        subjects.iter().map(|subject| Self::start(site, via, subject)).collect()
    }

    /// How many rejections with this code the daemon has sent to this call.
    pub(super) fn rejections(&self, code: u16) -> u32 {
        self.tap.frames_with(code)
    }

    /// Whether the user has an answer. A subscription goes on after that.
    pub(super) fn has_ended(&mut self) -> bool {
        match &mut self.client {
            Client::Command(process) => is_subscribed(process) || process.check().is_err(),
            Client::Http { connection, .. } => response(connection).contains("\r\n"),
        }
    }

    pub(super) fn wait_until_served(&mut self) -> Result<()> {
        wait::until_true("an answer", || Ok(self.has_ended()))?;
        match &mut self.client {
            Client::Command(process) => {
                ensure!(is_subscribed(process) || process.wait()?.success(), "{}", process.log())
            }
            Client::Http { connection, .. } => {
                let response = response(connection);
                ensure!(response.starts_with("HTTP/1.1 2"), "{response}");
            }
        }
        Ok(())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        // After SIGTERM, a sidecar would wait for the end of its request.
        let (Client::Command(process) | Client::Http { sidecar: Sidecar { process, .. }, .. }) = &mut self.client;
        let _has_ended = process.kill();
    }
}

fn is_subscribed(process: &Process) -> bool {
    process.log().contains("subscribed")
}

/// The beginning of the response, as far as it has come.
fn response(connection: &TcpStream) -> String {
    let mut bytes = [0; 1_024];
    let length = connection.peek(&mut bytes).unwrap_or(0);
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}
