//! Values and objects that a case stores before its load begins.

use std::fmt::Write;

use anyhow::{Result, ensure};
use bytes::Bytes;
use overlay_tests::daemon::Daemon;

use crate::programs::Sidecar;

/// The keys that one request sets.
pub(crate) const KEYS_IN_A_BATCH: usize = 1_000;

/// Bytes that look random, and differ for each seed.
pub(crate) fn content(seed: usize, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// The body of `POST /values` for one batch of keys under `k/`.
pub(crate) fn batch_of_values(batch: usize, value_bytes: usize) -> Result<Bytes> {
    let value = "v".repeat(value_bytes);
    let mut members = String::new();
    for key in batch * KEYS_IN_A_BATCH..(batch + 1) * KEYS_IN_A_BATCH {
        write!(members, r#""k/{key}":"{value}","#)?;
    }
    Ok(format!("{{{}}}", members.trim_end_matches(',')).into())
}

/// The sizes with which a daemon is filled, and how many keys and objects it must take at least.
pub(crate) struct Filling {
    pub(crate) value_bytes: usize,
    pub(crate) min_keys: usize,
    pub(crate) object_bytes: usize,
    pub(crate) min_objects: usize,
}

impl Filling {
    /// Stores values and then objects, each until the daemon refuses more.
    pub(crate) fn apply(&self, daemon: &Daemon) -> Result<()> {
        let sidecar = Sidecar::unconfined(daemon)?;
        let min_batches = self.min_keys / KEYS_IN_A_BATCH;
        fill(&sidecar, "POST /values", min_batches, |batch| batch_of_values(batch, self.value_bytes))?;
        fill(&sidecar, "PUT /objects?ttl=2h", self.min_objects, |seed| Ok(content(seed, self.object_bytes)))
    }
}

fn fill(sidecar: &Sidecar, request: &str, minimum: usize, body: impl Fn(usize) -> Result<Bytes>) -> Result<()> {
    for number in 0..minimum {
        sidecar.insist(request, &body(number)?)?;
    }
    let mut stored = minimum;
    while sidecar.call(request, body(stored)?)?.is_admitted() {
        stored += 1;
        ensure!(stored < 2 * minimum, "the daemon is not full after {stored} times {request}");
    }
    Ok(())
}
