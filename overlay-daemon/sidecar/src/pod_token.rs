//! Ends the streams whose permission was withdrawn.
//!
//! A stream keeps the token with which it began, and a daemon accepts that token until it expires. So the sidecar
//! follows the pod's token file. A stream that began with an earlier content of that file goes on only while the
//! present content allows it too. Other tokens are none of the sidecar's business.
//!
//! The file is read when a stream is about to send something, and otherwise only often enough to see each token.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use overlay_client::{TokenFile, TopicFilter, decode_claims};
use overlay_protocol::client::feeds::Topics;
use overlay_protocol::grant::Claims;
use tokio::time::{Instant, sleep};

use super::authorization::BearerToken;
use super::problem::Problem;

/// For how long one reading of the file counts.
const REREAD_INTERVAL: Duration = Duration::from_secs(1);
/// How often the file is read without a stream.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The contents that are remembered. A token lasts a day, and is replaced three times a day and at each edit.
const MAX_CONTENTS: usize = 256;

/// What a stream receives.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access<'a> {
    Messages(&'a Topics),
    Values(&'a [TopicFilter]),
}

/// What the file allows now, and which tokens it has had.
#[derive(Debug, Default)]
struct Contents {
    /// The hashes of the tokens, the present one last. The oldest is evicted when it is full.
    hashes: VecDeque<blake3::Hash>,
    subscribe: Topics,
    read: Topics,
    reread_at: Option<Instant>,
}

impl Contents {
    /// Reads the file. One that is missing or has no token changes nothing.
    fn read(&mut self, file: &TokenFile) {
        self.reread_at = Some(Instant::now() + REREAD_INTERVAL);
        let Ok(token) = file.read() else { return };
        let hash = blake3::hash(&token);
        if self.hashes.back() == Some(&hash) {
            return;
        }
        let Some(claims) = decode_claims::<Claims>(&token) else { return };
        if self.hashes.len() == MAX_CONTENTS {
            self.hashes.pop_front();
        }
        self.hashes.push_back(hash);
        self.subscribe = Topics::from_iter(claims.subscribe);
        self.read = Topics::from_iter(claims.values.read);
    }

    fn check(&self, token: &blake3::Hash, access: Access<'_>) -> Result<(), Problem> {
        let is_replaced = self.hashes.back() != Some(token) && self.hashes.contains(token);
        if !is_replaced {
            return Ok(());
        }
        let (withdrawn, field) = match access {
            Access::Messages(topics) => (self.subscribe.first_uncovered(topics).cloned(), "subscribe"),
            Access::Values(keys) => {
                let keys = keys.iter().cloned().collect();
                (self.read.first_uncovered(&keys).cloned(), "values.read")
            }
        };
        let Some(withdrawn) = withdrawn else { return Ok(()) };
        let detail = format!("the pod's new token does not allow {:?}: add it to {field} again", withdrawn.as_str());
        Err(Problem::new(StatusCode::FORBIDDEN, detail))
    }
}

/// The token file of the sidecar's pod.
#[derive(Debug)]
pub(crate) struct PodToken {
    /// None on a Unix socket.
    file: Option<TokenFile>,
    contents: Mutex<Contents>,
}

impl PodToken {
    pub(crate) fn new(file: Option<TokenFile>) -> Arc<Self> {
        Arc::new(Self { file, contents: Mutex::default() })
    }

    /// Notes the file's tokens, also those with which an application opens a stream only after they were replaced.
    pub(crate) async fn follow(&self) -> Infallible {
        let Some(file) = &self.file else { std::future::pending::<!>().await };
        loop {
            self.lock().read(file);
            sleep(IDLE_INTERVAL).await;
        }
    }

    /// Begins to guard a stream with this token.
    pub(crate) fn guard(self: &Arc<Self>, token: &BearerToken, access: Access<'_>) -> Result<TokenGuard, Problem> {
        let token = token.hash();
        let mut contents = self.lock();
        // The file may have got this token a moment ago, and may lose it before the next reading.
        if let Some(file) = &self.file
            && !contents.hashes.contains(&token)
        {
            contents.read(file);
        }
        drop(contents);
        let mut guard = TokenGuard { pod: Arc::clone(self), token, check_at: Instant::now() };
        guard.check(access)?;
        Ok(guard)
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tells one stream whether it may go on.
#[derive(Debug)]
pub(crate) struct TokenGuard {
    pod: Arc<PodToken>,
    token: blake3::Hash,
    check_at: Instant,
}

impl TokenGuard {
    /// Call it before each event and heartbeat. An error ends the stream.
    pub(crate) fn check(&mut self, access: Access<'_>) -> Result<(), Problem> {
        let Some(file) = &self.pod.file else { return Ok(()) };
        let now = Instant::now();
        if now < self.check_at {
            return Ok(());
        }
        let mut contents = self.pod.lock();
        if contents.reread_at.is_none_or(|at| at <= now) {
            contents.read(file);
        }
        contents.check(&self.token, access)?;
        self.check_at = contents.reread_at.unwrap_or(now);
        Ok(())
    }
}
