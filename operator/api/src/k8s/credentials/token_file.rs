//! A token in a file that may be replaced: a kubeconfig's `tokenFile`, or that of a pod's ServiceAccount.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hyper::header::HeaderValue;
use tokio::time::Instant;

use super::bearer;
use crate::k8s::client_error::ConnectError;
use crate::log_target;

/// As in client-go. The kubelet replaces a token at least two minutes before it expires.
const REREAD_INTERVAL: Duration = Duration::from_secs(50);

/// The file, and the last valid token that it had.
pub(in crate::k8s) struct TokenFile {
    path: PathBuf,
    last: Mutex<LastRead>,
}

struct LastRead {
    token: HeaderValue,
    at: Instant,
}

impl TokenFile {
    /// Reads the file. `fallback` is used until the file has a token.
    pub(super) fn open(path: PathBuf, fallback: Option<HeaderValue>) -> Result<Self, ConnectError> {
        let token = read(&path).or_else(|error| fallback.ok_or(error))?;
        Ok(Self { path, last: Mutex::new(LastRead { token, at: Instant::now() }) })
    }

    pub(super) fn token(&self) -> HeaderValue {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.at.elapsed() >= REREAD_INTERVAL {
            last.at = Instant::now();
            match read(&self.path) {
                Ok(token) => last.token = token,
                Err(error) => tracing::warn!(target: log_target::RUNTIME, %error, "keeping the last token"),
            }
        }
        last.token.clone()
    }
}

fn read(path: &Path) -> Result<HeaderValue, ConnectError> {
    let unusable = |problem: String| ConnectError::Client(format!("the token file {path:?} {problem}"));
    let text = fs::read_to_string(path).map_err(|error| unusable(format!("cannot be read: {error}")))?;
    bearer::header(&text).map_err(|error| unusable(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_token_file_is_read_again_and_its_last_token_is_kept() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let file = TokenFile::open(path.to_owned(), bearer::header("fallback").ok()).unwrap();
        for (content, expected) in [("", "fallback"), ("first\n", "first"), ("", "first"), ("second", "second")] {
            fs::write(&path, content).unwrap();
            tokio::time::advance(REREAD_INTERVAL).await;
            assert_eq!(file.token().to_str().unwrap(), format!("Bearer {expected}"));
        }
    }
}
