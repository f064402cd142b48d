//! A frame on its way to a socket.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{self, FrameError};
use crate::frame::Frame;

/// A frame whose payload may continue in a second buffer, the *tail*. On the wire, the two are one payload.
///
/// A piece of an object is sent as a tail. So all its readers share the stored bytes, and none needs a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutgoingFrame {
    /// The frame, with the payload up to the tail.
    pub frame: Frame,
    /// Few frames have one, so the box keeps the others small.
    tail: Option<Box<Bytes>>,
}

impl From<Frame> for OutgoingFrame {
    fn from(frame: Frame) -> Self {
        Self { frame, tail: None }
    }
}

impl OutgoingFrame {
    /// Creates a frame whose payload continues with `tail`.
    #[must_use]
    pub fn new(frame: Frame, tail: Bytes) -> Self {
        Self { frame, tail: (!tail.is_empty()).then(|| Box::new(tail)) }
    }

    fn tail_len(&self) -> usize {
        self.tail.as_ref().map_or(0, |tail| tail.len())
    }

    /// Bytes of the whole payload.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        self.frame.payload.len() + self.tail_len()
    }

    /// Bytes of the encoded frame.
    #[must_use]
    pub fn wire_len(&self) -> usize {
        self.frame.wire_len() + self.tail_len()
    }

    /// The buffer with which the encoded frame ends: the tail, or else the payload.
    #[must_use]
    pub fn last_part(&self) -> &Bytes {
        self.tail.as_deref().unwrap_or(&self.frame.payload)
    }

    /// Encodes all that precedes the [last part](Self::last_part) to the end of `out`.
    ///
    /// # Errors
    /// The receiver would reject the frame. `out` is unchanged.
    pub fn encode_head(&self, out: &mut BytesMut) -> Result<(), FrameError> {
        out.put_slice(&codec::header_with_len(&self.frame, self.wire_len())?);
        out.put_slice(&self.frame.cap);
        if self.tail.is_some() {
            out.put_slice(&self.frame.payload);
        }
        Ok(())
    }

    /// The frame as its receiver decodes it.
    #[cfg(test)]
    pub(crate) fn into_received(self) -> Frame {
        let Some(tail) = self.tail else { return self.frame };
        let payload = [self.frame.payload, *tail].concat().into();
        Frame { payload, ..self.frame }
    }
}
