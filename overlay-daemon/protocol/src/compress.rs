//! Inflates compressed payloads (COMP): zstd frames (RFC 8878). The headers of the frame and of its blocks are
//! checked first, so a payload that is too large or malformed costs almost nothing.
//!
//! This takes CPU time, so each session's reader calls it, not the hub that all sessions share.

use bytes::Bytes;
use zstd_safe::DCtx;

use crate::control::MAX_CONTROL_BYTES;
use crate::frame::{AppProto, Flags, Frame};
use crate::record::{MAX_PUBLISH_BYTES, MAX_RECORD_BYTES};
use crate::rejection::Rejection;
use crate::status::Status;

/// The size of an inflated payload as a multiple of the compressed one, at most (OAP/1).
pub const MAX_RATIO: u8 = 10;
/// Bytes of an inflated payload, at most (OAP/1).
pub const MAX_INFLATED_BYTES: usize = 10 * 1_048_576;
/// Bytes of the window that a frame may declare: window log 20.
const MAX_WINDOW: u64 = 1 << 20;
/// Blocks that every frame may have. Even an empty block costs the decoder time for its tables.
const MIN_BLOCKS: usize = 16;
/// A frame may have one more block for each so many bytes that it may inflate to.
const BYTES_PER_BLOCK: usize = 1_024;

const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// The library's error if the output buffer is too small. It has no constant for it.
const BUFFER_TOO_SMALL: &str = "Destination buffer is too small";

/// A compressed payload was rejected. The session goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InflateError {
    /// It inflates to more than its limit, or declares a window that is too large.
    #[error(
        "the payload inflates to more than a frame may have, or by more than overlay.decompression_ratio \
                 (spec.limits.decompressionRatio)"
    )]
    TooLarge,
    /// It is not exactly one valid zstd frame without a dictionary.
    #[error("the payload is not one zstd frame")]
    Malformed,
}

impl InflateError {
    /// The rejection to answer with.
    #[must_use]
    pub const fn rejection(self) -> Rejection {
        match self {
            Self::TooLarge => Rejection::new(Status::PayloadTooLarge, "the payload inflates to more than its limit"),
            Self::Malformed => Rejection::new(Status::BadRequest, "the payload is not one zstd frame"),
        }
    }
}

/// Inflates the payload of a frame that was just read, and removes its COMP flag.
///
/// Only requests on streams may be compressed, and only in an `established` session. Other frames stay as they
/// are: [`session`](crate::session) rejects them because of their flag. `ratio` is 1 to [`MAX_RATIO`].
///
/// # Errors
/// The rejection to answer with. The frame has lost its payload and its COMP flag.
pub fn inflate_payload(frame: &mut Frame, established: bool, ratio: u8) -> Result<(), Rejection> {
    let request = frame.flags.has(Flags::REQ) && frame.app != AppProto::CONTROL;
    if !frame.flags.has(Flags::COMP) || !established || !request {
        return Ok(());
    }
    frame.flags = frame.flags.without(Flags::COMP);
    let compressed = std::mem::take(&mut frame.payload);
    frame.payload = inflate(&compressed, ratio, max_payload(frame)).map_err(InflateError::rejection)?;
    Ok(())
}

/// Bytes of a payload that a request like this may have, at most.
fn max_payload(frame: &Frame) -> usize {
    match frame.app {
        _ if frame.flags.has(Flags::START) => MAX_CONTROL_BYTES,
        AppProto::PUBSUB => MAX_PUBLISH_BYTES,
        AppProto::OBJECTS => crate::object::MAX_RECORD_BYTES,
        AppProto::GOSSIP => MAX_RECORD_BYTES,
        _ => MAX_CONTROL_BYTES,
    }
}

/// Inflates `compressed` to at most `ratio` times its size, [`MAX_INFLATED_BYTES`] and `max_bytes`.
///
/// The output buffer is also the decoder's window. So inflating takes the output and the decoder's state of less
/// than 128 KiB, whatever window the frame declares.
///
/// # Errors
/// See [`InflateError`].
pub fn inflate(compressed: &[u8], ratio: u8, max_bytes: usize) -> Result<Bytes, InflateError> {
    let by_ratio = compressed.len().saturating_mul(usize::from(ratio.clamp(1, MAX_RATIO)));
    let limit = by_ratio.min(MAX_INFLATED_BYTES).min(max_bytes);
    let declared = check_headers(compressed, MIN_BLOCKS + limit / BYTES_PER_BLOCK)?;
    let capacity = match declared.map(usize::try_from) {
        None => limit,
        Some(Ok(size)) if size <= limit => size,
        Some(_) => return Err(InflateError::TooLarge),
    };
    let mut out = Vec::with_capacity(capacity);
    match DCtx::create().decompress(&mut out, compressed) {
        Ok(_) => Ok(out.into()),
        // With a declared size, a frame that exceeds it is malformed.
        Err(code) if declared.is_none() && zstd_safe::get_error_name(code) == BUFFER_TOO_SMALL => {
            Err(InflateError::TooLarge)
        }
        Err(_) => Err(InflateError::Malformed),
    }
}

/// Checks the headers of a frame and of its blocks. Returns the content size, if the frame declares it.
fn check_headers(frame: &[u8], max_blocks: usize) -> Result<Option<u64>, InflateError> {
    let mut at = Cursor(frame);
    if at.take(4)? != MAGIC {
        return Err(InflateError::Malformed); // or a skippable frame
    }
    let descriptor = at.byte()?;
    let size_flag = descriptor >> 6;
    let single_segment = descriptor & 0x20 != 0;
    let checksum = descriptor & 4 != 0;
    if descriptor & 0x0b != 0 {
        return Err(InflateError::Malformed); // a dictionary, or the reserved bit
    }
    if !single_segment && window(at.byte()?) > MAX_WINDOW {
        return Err(InflateError::TooLarge);
    }
    let declared = match (size_flag, single_segment) {
        (0, false) => None,
        (0, true) => Some(at.little_endian(1)?),
        (1, _) => Some(at.little_endian(2)? + 256),
        (2, _) => Some(at.little_endian(4)?),
        (_, _) => Some(at.little_endian(8)?),
    };
    for _ in 0..max_blocks {
        let block = at.little_endian(3)?;
        let size = usize::try_from(block >> 3).map_err(|_| InflateError::Malformed)?;
        match block >> 1 & 3 {
            0 | 2 => at.take(size)?,
            1 => at.take(1)?, // a byte repeated
            _ => return Err(InflateError::Malformed),
        };
        if block & 1 == 1 {
            at.take(if checksum { 4 } else { 0 })?;
            return if at.0.is_empty() { Ok(declared) } else { Err(InflateError::Malformed) };
        }
    }
    Err(InflateError::TooLarge)
}

/// Bytes of the window that a descriptor byte declares.
fn window(descriptor: u8) -> u64 {
    let base = 1_u64 << (10 + (descriptor >> 3));
    base + base / 8 * u64::from(descriptor & 7)
}

struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], InflateError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(InflateError::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    fn byte(&mut self) -> Result<u8, InflateError> {
        self.take(1)?.first().copied().ok_or(InflateError::Malformed)
    }

    fn little_endian(&mut self, len: usize) -> Result<u64, InflateError> {
        Ok(self.take(len)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

#[cfg(test)]
mod tests;
