//! Runs a credential plugin once, with the protocol `client.authentication.k8s.io`.
//!
//! Its arguments, variables and standard output may have secrets, so no error quotes them.

use std::io::{self, IsTerminal, Write};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use futures::future::{Either, select};
use hyper::header::HeaderValue;
use k8s_openapi::jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use overlay_process::stderr::{Escaped, print_line};
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use super::bearer::{self, InvalidToken};
use crate::k8s::client_error::plugin_name;
use crate::manifest::UntypedDocument;

/// The limit for standard output, and for one line of standard error.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// How long standard error is read after the plugin has ended. A browser that it has started may keep the pipe open.
const STDERR_GRACE: Duration = Duration::from_millis(200);
/// After this time, the user is told what the program waits for. A login may take minutes, so there is no time limit.
const NOTICE_AFTER: Duration = Duration::from_secs(5);

/// What a plugin returns: a token, a certificate, or both.
pub(super) struct Credential {
    pub(super) token: Option<HeaderValue>,
    pub(super) identity: Option<Identity>,
    pub(super) expiry: Option<Timestamp>,
}

/// A client certificate and its key, as PEM.
pub(super) struct Identity {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// Why a plugin has returned no credential.
#[derive(Debug, thiserror::Error)]
#[error("the credential plugin {program} {failure}")]
pub(super) struct PluginError {
    program: String,
    failure: Failure,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("has no `command`: name its program there")]
    NoCommand,
    #[error("has `interactiveMode: Always`, but standard input is not a terminal: use a terminal, or `IfAvailable`")]
    NoTerminal,
    #[error("cannot be started: {0}")]
    Start(io::Error),
    #[error("is not installed. Its `installHint` says:\n{0}")]
    NotInstalled(String),
    #[error("cannot be read from: {0}")]
    Read(#[from] io::Error),
    #[error("failed with {0}")]
    Exit(ExitStatus),
    #[error("printed no valid ExecCredential")]
    Output,
    #[error("printed a token that {0}")]
    Token(#[from] InvalidToken),
}

#[derive(Deserialize)]
struct ExecCredential {
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

/// Runs the plugin to its end. Dropping the future kills it.
pub(super) async fn run(exec: &ExecConfig) -> Result<Credential, PluginError> {
    let program = exec.command.as_deref().map_or_else(|| "in `exec`".to_owned(), plugin_name);
    let mut running = pin!(output(exec));
    let output = match timeout(NOTICE_AFTER, &mut running).await {
        Ok(output) => output,
        Err(_) => {
            print_line(format_args!("waiting: the kubeconfig's credential plugin {program} has not finished"));
            running.await
        }
    };
    output.and_then(|bytes| parse(&bytes)).map_err(|failure| PluginError { program, failure })
}

async fn output(exec: &ExecConfig) -> Result<Vec<u8>, Failure> {
    let mut child = command(exec)?.spawn().map_err(|error| match &exec.install_hint {
        Some(hint) if error.kind() == io::ErrorKind::NotFound => Failure::NotInstalled(hint.trim().to_owned()),
        _ => Failure::Start(error),
    })?;
    let forwarding = pin!(forward(child.stderr.take()));
    let reading = pin!(read_to_exit(child));
    match select(forwarding, reading).await {
        Either::Left(((), reading)) => reading.await,
        Either::Right((output, forwarding)) => {
            timeout(STDERR_GRACE, forwarding).await.ok();
            output
        }
    }
}

fn command(exec: &ExecConfig) -> Result<Command, Failure> {
    let has_terminal = io::stdin().is_terminal();
    let is_interactive = match exec.interactive_mode {
        Some(ExecInteractiveMode::Never) => false,
        Some(ExecInteractiveMode::Always) if !has_terminal => return Err(Failure::NoTerminal),
        _ => has_terminal,
    };
    let mut spec = json!({ "interactive": is_interactive });
    if let Some(cluster) = &exec.cluster {
        spec["cluster"] = json!(cluster);
    }
    let info = json!({ "apiVersion": exec.api_version, "kind": "ExecCredential", "spec": spec });

    let mut command = Command::new(exec.command.as_ref().ok_or(Failure::NoCommand)?);
    command.args(exec.args.iter().flatten());
    for variable in exec.env.iter().flatten() {
        if let Some(name) = variable.get("name") {
            command.env(name, variable.get("value").map_or("", String::as_str));
        }
    }
    command.env("KUBERNETES_EXEC_INFO", info.to_string());

    let stdin = if is_interactive { Stdio::inherit() } else { Stdio::null() };
    let stderr = if exec.interactive_mode == Some(ExecInteractiveMode::Never) {
        Stdio::null()
    } else if is_interactive || io::stderr().is_terminal() {
        Stdio::inherit()
    } else {
        // The children of a killed plugin live on. If they had our pipe, its reader would wait for them.
        Stdio::piped()
    };
    command.stdin(stdin).stdout(Stdio::piped()).stderr(stderr).kill_on_drop(true);
    Ok(command)
}

async fn forward(stderr: Option<ChildStderr>) {
    let Some(mut reader) = stderr.map(BufReader::new) else { return };
    let mut line = Vec::new();
    while let Ok(1..) = (&mut reader).take(MAX_OUTPUT_BYTES).read_until(b'\n', &mut line).await {
        Escaped.write_all(&line).ok();
        line.clear();
    }
}

async fn read_to_exit(mut child: Child) -> Result<Vec<u8>, Failure> {
    let mut stdout = child.stdout.take().ok_or(Failure::Output)?.take(MAX_OUTPUT_BYTES);
    let mut output = Vec::new();
    stdout.read_to_end(&mut output).await?;
    if stdout.limit() == 0 {
        return Err(Failure::Output);
    }
    let status = child.wait().await?;
    if status.success() { Ok(output) } else { Err(Failure::Exit(status)) }
}

/// Like client-go, this accepts JSON and YAML, and takes an empty field for an absent one.
fn parse(output: &[u8]) -> Result<Credential, Failure> {
    let documents = UntypedDocument::parse_all(output).map_err(|_| Failure::Output)?;
    let [document] = &documents[..] else { return Err(Failure::Output) };
    let ExecCredential { status } = serde_json::from_value(document.to_value()).map_err(|_| Failure::Output)?;
    let present = |field: Option<String>| field.filter(|text| !text.is_empty());
    let token = present(status.token).as_deref().map(bearer::header).transpose()?;
    let identity = match (present(status.client_certificate_data), present(status.client_key_data)) {
        (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
        _ if token.is_some() => None,
        _ => return Err(Failure::Output),
    };
    let expiry = present(status.expiration_timestamp).map(|text| text.parse::<Timestamp>());
    let expiry = expiry.transpose().map_err(|_| Failure::Output)?;
    // Go's zero time, in the year 1, means that there is none.
    Ok(Credential { token, identity, expiry: expiry.filter(|time| *time >= Timestamp::UNIX_EPOCH) })
}
