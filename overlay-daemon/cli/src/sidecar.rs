//! `overlay-daemon sidecar`: starts the HTTP server of [`overlay_sidecar`], or checks that one answers.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_client::{Client, ConnectError, Endpoint, FixedToken, Token, TokenFile, UnverifiedClaims};
use overlay_process::budget::Allocator;
use overlay_process::stderr;
use overlay_protocol::identity::SpiffeId;
use overlay_transport::credentials::ClientKeyReader;
use overlay_transport::system::clock::Clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::args::{RemoteArgs, SidecarArgs};
use super::connect::mesh;
use super::error::CliError;
use super::expiry_log;
use super::locate::{TOKEN_NAME, read_token};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between checks of the files that the sidecar needs to connect: its TLS files, or the daemon's socket.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between those checks while a file is missing or unusable.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(args: SidecarArgs, allocator: Allocator) -> Result<(), CliError> {
    if args.probe {
        return probe(args.listen).await;
    }
    stderr::start_queue(stderr::print_dropped);
    let endpoint = match args.socket {
        Some(socket) => Endpoint::Unix(socket),
        None => Endpoint::Mesh(mesh(&args.remote, identity(&args.remote)?)?),
    };
    // The client's own token is only a placeholder, because every HTTP request brings a token.
    let client = Client::new(endpoint.clone(), Token::Fixed(FixedToken::default()));
    let keys = client.key_reader();
    let credentials = args.remote.expiring_files(client.key_reader(), args.remote.token_file());
    let pod_token = credentials.as_ref().map(|files| TokenFile {
        label: "the token beside the certificate",
        path: files.tls.certificate.with_file_name(TOKEN_NAME),
    });
    let expiry_log = expiry_log::run(credentials.clone());
    let SidecarArgs { listen, metrics_listen, octet_stream, max_idempotency_keys, memory_limit, .. } = args;
    let options = overlay_sidecar::Options {
        listen,
        metrics_listen,
        octet_stream,
        max_idempotency_keys,
        memory_limit,
        allocator,
        credentials,
        pod_token,
    };
    tokio::select! {
        biased;
        result = overlay_sidecar::run(options, client) => {
            result.map_err(|error| CliError::Failed(format!("{error:#}")))
        }
        never = report_missing_files(&endpoint, &keys, &args.remote) => match never {},
        never = expiry_log => match never {},
    }
}

/// The SPIFFE ID that the daemons must have: `--identity`, or else the audience of the token.
///
/// With `--identity`, the token is not read here, so the sidecar can start before its files exist.
fn identity(args: &RemoteArgs) -> Result<Option<SpiffeId>, CliError> {
    match (&args.identity, args.token_file()) {
        (Some(identity), _) => Ok(Some(identity.clone())),
        (None, Some(file)) => Ok(UnverifiedClaims::of(&read_token(&file)?).aud),
        (None, None) => Err(CliError::Failed("the daemons' identity is unknown: pass --identity SPIFFE-ID".to_owned())),
    }
}

/// Logs which files are missing or unusable, whenever that changes.
async fn report_missing_files(endpoint: &Endpoint, keys: &ClientKeyReader, args: &RemoteArgs) -> Infallible {
    let clock = Clock::start();
    let mut reported = None;
    loop {
        let error = match endpoint {
            Endpoint::Unix(path) => {
                path.metadata().err().map(|source| ConnectError::Socket { path: path.clone(), source })
            }
            Endpoint::Mesh(mesh) => keys.read(&mesh.tls, clock.unix_ms()).err().map(ConnectError::Keys),
        };
        let problem = error.map(|error| CliError::Connect(error).with_key_options(args).to_string());
        if problem != reported {
            match &problem {
                Some(problem) => stderr::print_line(format_args!(
                    "warning: the sidecar lacks what it needs to connect:\n  {problem}"
                )),
                None => stderr::print_line("the sidecar has what it needs to connect"),
            }
            reported = problem;
        }
        sleep(if reported.is_some() { RECHECK_INTERVAL } else { CHECK_INTERVAL }).await;
    }
}

/// Implements `--probe`: succeeds if the sidecar at `address` answers `GET /healthz` with 200.
async fn probe(address: SocketAddr) -> Result<(), CliError> {
    let answered = timeout(PROBE_TIMEOUT, async {
        let mut connection = TcpStream::connect(address).await?;
        connection.write_all(b"GET /healthz HTTP/1.1\r\nhost: sidecar\r\nconnection: close\r\n\r\n").await?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await.map(|_| answer)
    });
    match answered.await {
        Ok(Ok(answer)) if answer.starts_with("HTTP/1.1 200 ") => Ok(()),
        Ok(Err(error)) => Err(CliError::Failed(format!("{address}: {error}"))),
        Ok(Ok(_)) => Err(CliError::Failed(format!("{address} is no sidecar"))),
        Err(_) => Err(CliError::Failed(format!("{address} does not answer"))),
    }
}
