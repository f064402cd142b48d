//! A daemon checks a token once, when a stream begins. So a stream begins again when its token file has lost a
//! permission, and the daemon decides whether it may go on.

use overlay_protocol::grant::Claims;
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::time::Millis;

use crate::token::{Token, decode_claims};

/// For how long one reading of the file counts.
const REREAD_MS: u64 = 1_000;

/// Compares a token file with the token of an open stream.
#[derive(Debug, Default)]
pub(crate) struct WithdrawalCheck {
    /// None if the stream's token has no claims that can be read.
    claims: Option<Box<Claims>>,
    reread_at: Millis,
}

impl WithdrawalCheck {
    /// The check for a stream that begins with these bytes as its token.
    pub(crate) fn new(token: &[u8]) -> Self {
        Self { claims: decode_claims(token), reread_at: Millis(0) }
    }

    /// Whether `token` now lets its holder receive less. Call it before each frame is passed on.
    pub(crate) fn has_lost_permission(&mut self, token: &Token, now: Millis) -> bool {
        let (Token::File(file), Some(before)) = (token, &self.claims) else { return false };
        if now < self.reread_at {
            return false;
        }
        self.reread_at = now.after(REREAD_MS);
        let Ok(content) = file.read() else { return false };
        let Some(present) = decode_claims::<Claims>(&content) else { return false };
        !covers(&present.subscribe, &before.subscribe) || !covers(&present.values.read, &before.values.read)
    }
}

fn covers(present: &[TopicFilter], before: &[TopicFilter]) -> bool {
    before.iter().all(|filter| present.iter().any(|allowed| allowed.covers(filter)))
}
