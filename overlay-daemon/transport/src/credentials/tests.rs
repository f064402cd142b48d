use overlay_protocol::config::KeyExchange;
use overlay_protocol::grant::Principal;
use overlay_protocol::time::{Millis, Time};

use super::*;
use crate::testing::{KeyVolume, NOW_MS};

mod key_files;
mod mistakes;
mod peers;
mod reload;
mod tokens;

const NOW: Time = Time { now: Millis(0), unix_ms: NOW_MS };

fn load(volume: &KeyVolume) -> Result<Keys, Vec<KmsError>> {
    let (tls, token) = volume.config(KeyExchange::RequireHybrid);
    Keys::load(&tls, &token, NOW_MS)
}

/// Whether a token is valid for a local client.
fn is_valid(keys: &Keys, token: &str) -> bool {
    keys.verifier().verify(token.as_bytes(), &Principal::Local, NOW).is_ok()
}
