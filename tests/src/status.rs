//! `overlay-daemon status`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::programs;

/// Runs `overlay-daemon status --output OUTPUT`. `token` is a token file; without it, the command uses
/// the one beside the socket.
///
/// # Errors
/// The command fails or writes to standard error.
pub fn status(socket: &Path, token: Option<&Path>, output: &str) -> Result<String> {
    let mut command = programs::daemon()?;
    command.args(["status", "--output", output, "--socket"]).arg(socket);
    if let Some(token) = token {
        command.arg("--token-file").arg(token);
    }
    let result = command.output()?;
    ensure!(result.status.success() && result.stderr.is_empty(), "{result:?}");
    Ok(String::from_utf8(result.stdout)?)
}

/// The report in JSON.
///
/// # Errors
/// As [`status`], or the output is no JSON.
pub fn report(socket: &Path, token: Option<&Path>) -> Result<Value> {
    let text = status(socket, token, "json")?;
    serde_json::from_str(&text).with_context(|| text)
}
