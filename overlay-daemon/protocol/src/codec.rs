//! Encodes and decodes frames. Illegal bytes are rejected from the header alone, and no memory is allocated for
//! a length that a header only claims.
//!
//! ```
//! use bytes::{Bytes, BytesMut};
//! use overlay_protocol::codec;
//! use overlay_protocol::frame::{AppProto, Flags, Frame};
//! use overlay_protocol::identity::TenantId;
//!
//! # fn main() -> Result<(), codec::FrameError> {
//! let frame = Frame::new(Flags::REQ, AppProto::CONTROL, TenantId(0), 1, Bytes::from_static(b"ping"));
//! let bytes = codec::encoded(&frame)?;
//!
//! // Append what was read to one buffer, and decode until more bytes are needed.
//! let mut buf = BytesMut::from(&bytes[..20]);
//! assert_eq!(codec::decode(&mut buf)?, None);
//! buf.extend_from_slice(&bytes[20..]);
//! assert_eq!(codec::decode(&mut buf)?, Some(frame));
//! assert!(buf.is_empty());
//! # Ok(())
//! # }
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::frame::{AppProto, Flags, Frame, HEADER_LEN, MAX_FRAME_BYTES, VERSION};
use crate::identity::TenantId;
use crate::status::Status;

/// The bytes are not a frame. What follows them can't be decoded either: reject the session, then close it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// `len` is less than the 38 bytes of a header.
    #[error("frame length {0} is shorter than its header")]
    TooShort(u32),
    /// `len` is more than [`MAX_FRAME_BYTES`].
    #[error("frame length {0} is over 1 MiB")]
    TooLarge(u32),
    /// `ver` is not 1.
    #[error("frame version {0} is not 1")]
    Version(u16),
    /// There is a token on a frame without START.
    #[error("a capability token without START")]
    CapWithoutStart,
    /// `cap_len` is more than the frame has.
    #[error("the capability token is longer than the frame")]
    CapPastEnd,
}

impl FrameError {
    /// The status to reject the session with.
    #[must_use]
    pub fn status(self) -> Status {
        match self {
            Self::TooLarge(_) => Status::PayloadTooLarge,
            Self::TooShort(_) | Self::Version(_) | Self::CapWithoutStart | Self::CapPastEnd => Status::BadRequest,
        }
    }
}

/// Takes the first frame from `buf`. Returns None, and takes nothing, if more bytes are needed. `cap` and
/// `payload` share the memory of the buffer.
///
/// # Errors
/// The bytes can't be a frame. `buf` is unchanged.
pub fn decode(buf: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    // With a fixed size, the compiler removes the bounds checks.
    let Some(header) = buf.first_chunk::<HEADER_LEN>() else { return frame_len(buf).map(|_| None) };
    let Some(need) = frame_len(header)? else { return Ok(None) };
    if buf.len() < need {
        return Ok(None);
    }
    let mut header = &header[6..]; // len and ver are checked
    let flags = Flags::from_bits(header.get_u16());
    let code = header.get_u16();
    let app = AppProto(header.get_u16());
    let tenant = TenantId(header.get_u128());
    let cap_len = usize::from(header.get_u16());
    let corr_id = header.get_u64();
    buf.advance(HEADER_LEN);
    let cap = if cap_len == 0 { Bytes::new() } else { buf.split_to(cap_len).freeze() };
    let payload = buf.split_to(need - HEADER_LEN - cap_len).freeze();
    Ok(Some(Frame { flags, code, app, tenant, corr_id, cap, payload }))
}

/// Returns the length of the first frame in `buf`, or None if its header is not complete yet. Readers can use it
/// to reserve what a frame needs.
///
/// # Errors
/// The bytes can't be a frame.
#[inline]
pub fn frame_len(buf: &[u8]) -> Result<Option<usize>, FrameError> {
    // Each field is checked as soon as it has arrived. So the result doesn't depend on how the bytes were
    // split, and an illegal length is rejected before the rest of the header.
    let Some(len) = be32(buf, 0) else { return Ok(None) };
    let whole = len as usize;
    if whole > MAX_FRAME_BYTES {
        return Err(FrameError::TooLarge(len));
    }
    if whole < HEADER_LEN {
        return Err(FrameError::TooShort(len));
    }
    let Some(ver) = be16(buf, 4) else { return Ok(None) };
    if ver != VERSION {
        return Err(FrameError::Version(ver));
    }
    let (Some(flags), Some(cap_len)) = (be16(buf, 6), be16(buf, 28)) else { return Ok(None) };
    let cap_len = usize::from(cap_len);
    if cap_len > 0 && !Flags::from_bits(flags).has(Flags::START) {
        return Err(FrameError::CapWithoutStart);
    }
    if HEADER_LEN + cap_len > whole {
        return Err(FrameError::CapPastEnd);
    }
    Ok((buf.len() >= HEADER_LEN).then_some(whole))
}

#[inline]
fn be16(buf: &[u8], at: usize) -> Option<u16> {
    buf.get(at..at + 2)?.try_into().ok().map(u16::from_be_bytes)
}

#[inline]
fn be32(buf: &[u8], at: usize) -> Option<u32> {
    buf.get(at..at + 4)?.try_into().ok().map(u32::from_be_bytes)
}

/// Encodes the header of a frame. Writers can send it, `cap` and `payload` one after the other, without copying
/// a payload that many queues share.
///
/// # Errors
/// [`decode`] would reject the frame.
pub fn header(frame: &Frame) -> Result<[u8; HEADER_LEN], FrameError> {
    header_with_tail(frame, 0)
}

/// Like [`header`], for a frame whose payload goes on with `tail_bytes` that the writer has in another buffer.
///
/// # Errors
/// As [`header`].
pub fn header_with_tail(frame: &Frame, tail_bytes: usize) -> Result<[u8; HEADER_LEN], FrameError> {
    let whole = frame.wire_len() + tail_bytes;
    let len = u32::try_from(whole).unwrap_or(u32::MAX);
    if whole > MAX_FRAME_BYTES {
        return Err(FrameError::TooLarge(len));
    }
    if !frame.cap.is_empty() && !frame.flags.has(Flags::START) {
        return Err(FrameError::CapWithoutStart);
    }
    let cap_len = u16::try_from(frame.cap.len()).map_err(|_| FrameError::CapPastEnd)?;
    let mut out = [0; HEADER_LEN];
    let mut at = &mut out[..];
    at.put_u32(len);
    at.put_u16(VERSION);
    at.put_u16(frame.flags.bits());
    at.put_u16(frame.code);
    at.put_u16(frame.app.0);
    at.put_u128(frame.tenant.0);
    at.put_u16(cap_len);
    at.put_u64(frame.corr_id);
    Ok(out)
}

/// Encodes a frame to the end of `out`.
///
/// # Errors
/// As [`header`]. `out` is unchanged.
pub fn encode(frame: &Frame, out: &mut BytesMut) -> Result<(), FrameError> {
    let header = header(frame)?;
    out.reserve(frame.wire_len());
    out.put_slice(&header);
    out.put_slice(&frame.cap);
    out.put_slice(&frame.payload);
    Ok(())
}

/// Encodes a frame into a new buffer.
///
/// # Errors
/// As [`header`].
pub fn encoded(frame: &Frame) -> Result<Bytes, FrameError> {
    let mut out = BytesMut::new();
    encode(frame, &mut out)?;
    Ok(out.freeze())
}

#[cfg(test)]
mod tests;
