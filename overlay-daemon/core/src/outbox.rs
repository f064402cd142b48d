//! What a session still has to send: bounded lanes of frames, which share the connection by weight.
//!
//! The order of calls: [`push`](Outbox::push) frames as they come up, and [`take`](Outbox::take) a batch
//! whenever the session's writer is idle.
//!
//! ```
//! use bytes::Bytes;
//! use overlay_core::outbox::{Outbox, TrafficClass};
//! use overlay_protocol::frame::{AppProto, Flags, Frame};
//! use overlay_protocol::identity::TenantId;
//! use overlay_protocol::time::Millis;
//!
//! let frame = |payload| Frame::new(Flags::EVENT, AppProto::PUBSUB, TenantId(0), 3, Bytes::from_static(payload));
//! let mut outbox = Outbox::new(2); // frames in each lane
//! assert!(outbox.push(TrafficClass::Interactive, frame(b"a")).is_ok());
//! assert!(outbox.push(TrafficClass::Interactive, frame(b"b")).is_ok());
//! assert!(outbox.push(TrafficClass::Interactive, frame(b"c")).is_err(), "the lane is full");
//!
//! let batch = outbox.take(64 * 1024, Millis(0)); // bytes, at most
//! assert_eq!(batch.len(), 2);
//! assert!(outbox.is_empty());
//! ```
//!
//! Lanes are scheduled by deficit round robin (Shreedhar and Varghese, SIGCOMM 1995) over bytes. Each round
//! a lane may send a fixed number of bytes more, so bulk transfers and small messages share a session by
//! weight, whatever the sizes of their frames (P-5).
//!
//! The outbox of a peer also enforces the gossip cap, `gossip.burst_frames`: see [`limit`](Outbox::limit). Each frame
//! takes a token, except in the control lane.

use std::collections::VecDeque;

use overlay_protocol::footprint::release_spare_slots;
use overlay_protocol::frame::{AppProto, CHUNK_BYTES, Flags, Frame, HEADER_LEN, MAX_MESSAGE_BYTES};
use overlay_protocol::limits::MAX_LANE_BYTES;
use overlay_protocol::limits::utilization;
use overlay_protocol::record;
use overlay_protocol::time::Millis;
use overlay_protocol::token_bucket::TokenBucket;

use crate::memory::FRAME_BYTES;

/// The lane that a frame waits in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficClass {
    /// Responses, pings and control records: small frames that others wait for.
    Control,
    /// Messages of one frame.
    Interactive,
    /// Messages in chunks.
    Bulk,
    /// Pages for a peer that catches up.
    Repair,
    /// Entries of values for a peer.
    Values,
}

impl TrafficClass {
    const ALL: [Self; 5] = [Self::Control, Self::Interactive, Self::Bulk, Self::Repair, Self::Values];

    const fn index(self) -> usize {
        match self {
            Self::Control => 0,
            Self::Interactive => 1,
            Self::Bulk => 2,
            Self::Repair => 3,
            Self::Values => 4,
        }
    }

    /// Bytes that the lane may send more in each round.
    const fn quantum(self) -> usize {
        const UNIT: usize = 16 * 1024;
        match self {
            Self::Control => 4 * UNIT,
            Self::Interactive => 2 * UNIT,
            Self::Bulk | Self::Repair | Self::Values => UNIT,
        }
    }
}

/// Whether a message between daemons was published here or forwarded.
///
/// Neither takes more than three quarters of a lane, as long as the lane holds more than one message of
/// maximum size. So messages that were accepted here, and that no other daemon has yet, find room however
/// much is forwarded, and the other way round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Published at this daemon.
    Local,
    /// Received from another daemon.
    Forwarded,
}

/// Frames of a message of maximum size: its Begin and all chunks.
const MAX_MESSAGE_FRAMES: usize = 1 + MAX_MESSAGE_BYTES / CHUNK_BYTES;
/// Bytes of the largest frame of a message: a chunk, its record and the header.
const MAX_MESSAGE_FRAME_BYTES: usize = CHUNK_BYTES + 4_096 + HEADER_LEN;

/// The lane is full, and the frame was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the lane is full")]
pub struct Full;

/// Why a lane stopped sending.
enum Stop {
    /// It is empty, or waits for the rate limit.
    NothingToSend,
    /// Its next frame is larger than its deficit.
    DeficitUsed,
    /// The batch is full.
    BatchFull,
}

#[derive(Debug)]
struct QueuedFrame {
    frame: Frame,
    source: Source,
}

/// A number of frames and their bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Amount {
    frames: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Lane {
    queue: VecDeque<QueuedFrame>,
    bytes: usize,
    /// The part of the queue that was forwarded.
    forwarded: Amount,
    /// Bytes that the lane may send before the next round.
    deficit: usize,
    /// The length of the queue before its last batch. A busy lane reserves that much at once, since growing in steps
    /// would copy its frames again and again.
    last_burst: usize,
}

impl Lane {
    fn push(&mut self, queued: QueuedFrame) {
        if self.queue.capacity() == 0 {
            self.queue.reserve(self.last_burst.next_power_of_two());
        }
        let len = queued.frame.wire_len();
        self.bytes += len;
        if queued.source == Source::Forwarded {
            self.forwarded.frames += 1;
            self.forwarded.bytes += len;
        }
        self.queue.push_back(queued);
    }

    fn pop(&mut self) -> Option<QueuedFrame> {
        let queued = self.queue.pop_front()?;
        let len = queued.frame.wire_len();
        self.bytes -= len;
        if queued.source == Source::Forwarded {
            self.forwarded.frames -= 1;
            self.forwarded.bytes -= len;
        }
        Some(queued)
    }

    /// Frees the slots that a batch has left. `len_before` is the number of frames before that batch.
    fn release_slots(&mut self, len_before: usize) {
        self.last_burst = len_before;
        release_spare_slots(&mut self.queue);
    }

    fn amount(&self, source: Source) -> Amount {
        match source {
            Source::Forwarded => self.forwarded,
            Source::Local => {
                Amount { frames: self.queue.len() - self.forwarded.frames, bytes: self.bytes - self.forwarded.bytes }
            }
        }
    }
}

/// The frames that a session still has to send. See the [module's documentation](self) for the order of
/// calls.
#[derive(Debug)]
pub struct Outbox {
    lanes: [Lane; TrafficClass::ALL.len()],
    /// Sent before everything else: the START of each renewal.
    first: Vec<Frame>,
    depth: usize,
    /// The depth of the control lane. A smaller depth applies once the lane has drained to it. Otherwise
    /// responses on their way would make the session look like one that reads nothing.
    control_depth: usize,
    bytes: usize,
    cost: u64,
    /// The lane whose turn it is.
    turn: usize,
    /// Whether that lane has its quantum already, since a full batch has interrupted its turn.
    has_quantum: bool,
    /// The gossip cap of a peer. Clients are limited by their requests instead.
    rate_limit: Option<TokenBucket>,
    /// The lane that has taken the last token of the rate limit.
    last_charged: usize,
    capped_frames: u64,
}

impl Outbox {
    /// Creates an outbox with `depth` frames in each lane. The bulk lane has room for a message of maximum
    /// size in any case.
    #[must_use]
    pub fn new(depth: u32) -> Self {
        let depth = depth as usize;
        Self {
            lanes: Default::default(),
            first: Vec::new(),
            depth,
            control_depth: depth,
            bytes: 0,
            cost: 0,
            turn: 0,
            has_quantum: false,
            rate_limit: None,
            last_charged: 0,
            capped_frames: 0,
        }
    }

    /// Limits all lanes but the control lane to `burst_frames` a second, and as many at once.
    pub fn limit(&mut self, burst_frames: u32, now: Millis) {
        self.rate_limit = Some(match &self.rate_limit {
            Some(bucket) => bucket.resized(burst_frames, burst_frames, now),
            None => TokenBucket::new(burst_frames, burst_frames, now),
        });
    }

    /// Whether [`Self::limit`] was called.
    #[must_use]
    pub fn has_rate_limit(&self) -> bool {
        self.rate_limit.is_some()
    }

    /// How many frames have counted against the rate limit.
    pub(crate) fn capped_frames(&self) -> u64 {
        self.capped_frames
    }

    /// Changes the depth. Frames above it stay queued.
    pub fn resize(&mut self, depth: u32) {
        self.depth = depth as usize;
        self.control_depth = self.control_depth.max(self.depth);
        self.shrink_control_lane();
    }

    fn shrink_control_lane(&mut self) {
        if self.lanes[TrafficClass::Control.index()].queue.len() < self.depth {
            self.control_depth = self.depth;
        }
    }

    /// The number of frames that the lane of `class` has room for, of any size that messages have.
    #[must_use]
    pub fn room(&self, class: TrafficClass) -> usize {
        let lane = &self.lanes[class.index()];
        let by_bytes = MAX_LANE_BYTES.saturating_sub(lane.bytes) / MAX_MESSAGE_FRAME_BYTES;
        self.max_frames(class).saturating_sub(lane.queue.len()).min(by_bytes)
    }

    /// Like [`Self::room`], for messages between daemons from one [`Source`].
    #[must_use]
    pub fn room_for(&self, class: TrafficClass, source: Source) -> usize {
        let used = self.lanes[class.index()].amount(source);
        let by_bytes = three_quarters(MAX_LANE_BYTES).saturating_sub(used.bytes) / MAX_MESSAGE_FRAME_BYTES;
        self.max_frames_of_source(class).saturating_sub(used.frames).min(by_bytes).min(self.room(class))
    }

    /// Whether forwarded messages fill a quarter of the lane of `class`.
    #[must_use]
    pub fn is_busy(&self, class: TrafficClass) -> bool {
        let used = self.lanes[class.index()].forwarded;
        used.frames >= self.max_frames(class).div_ceil(4) || used.bytes >= MAX_LANE_BYTES / 4
    }

    /// Whether [`Self::push_last`] has filled the lane of `class` beyond its depth.
    #[must_use]
    pub fn is_overfull(&self, class: TrafficClass) -> bool {
        self.lanes[class.index()].queue.len() > self.max_frames(class)
    }

    fn max_frames(&self, class: TrafficClass) -> usize {
        match class {
            TrafficClass::Control => self.control_depth,
            TrafficClass::Interactive | TrafficClass::Values => self.depth,
            // Messages are queued whole or not at all, so one of maximum size must fit.
            TrafficClass::Bulk | TrafficClass::Repair => self.depth.max(MAX_MESSAGE_FRAMES),
        }
    }

    fn max_frames_of_source(&self, class: TrafficClass) -> usize {
        let share = three_quarters(self.max_frames(class));
        if matches!(class, TrafficClass::Bulk | TrafficClass::Repair) { share.max(MAX_MESSAGE_FRAMES) } else { share }
    }

    /// Queues a frame.
    ///
    /// # Errors
    /// The lane is [`Full`], and the frame is dropped.
    pub fn push(&mut self, class: TrafficClass, frame: Frame) -> Result<(), Full> {
        self.push_for(class, frame, Source::Local)
    }

    /// Queues a frame of a message between daemons. Ask [`Self::room_for`] first.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub fn push_for(&mut self, class: TrafficClass, frame: Frame, source: Source) -> Result<(), Full> {
        let len = frame.wire_len();
        if self.room(class) == 0 || self.lanes[class.index()].bytes + len > MAX_LANE_BYTES {
            return Err(Full);
        }
        self.bytes += len;
        self.cost += cost(class, &frame);
        self.lanes[class.index()].push(QueuedFrame { frame, source });
        Ok(())
    }

    /// Queues a frame behind all messages in the lane of `class`, even if it is full. The caller must bound the number
    /// of such frames.
    pub fn push_last(&mut self, class: TrafficClass, frame: Frame) {
        self.bytes += frame.wire_len();
        self.cost += cost(class, &frame);
        self.lanes[class.index()].push(QueuedFrame { frame, source: Source::Local });
    }

    /// Queues a frame before everything else. The caller bounds how many there are.
    pub fn push_first(&mut self, frame: Frame) {
        self.bytes += frame.wire_len();
        self.cost += cost(TrafficClass::Control, &frame);
        self.first.push(frame);
    }

    /// Moves the frames that are queued for stream `from` to stream `to`, except responses.
    pub fn move_stream(&mut self, from: u64, to: u64) {
        for QueuedFrame { frame, .. } in self.lanes.iter_mut().flat_map(|lane| &mut lane.queue) {
            if frame.corr_id == from && !frame.flags.has(Flags::RESP) {
                frame.corr_id = to;
            }
        }
    }

    /// The frames of a lane, in order.
    pub fn frames(&self, class: TrafficClass) -> impl Iterator<Item = &Frame> {
        self.lanes[class.index()].queue.iter().map(|queued| &queued.frame)
    }

    /// Visits the frames of a lane in order, and removes those for which `keeps` is false.
    pub fn retain(&mut self, class: TrafficClass, mut keeps: impl FnMut(&Frame) -> bool) {
        let lane = &mut self.lanes[class.index()];
        for _ in 0..lane.queue.len() {
            let Some(queued) = lane.pop() else { break };
            if keeps(&queued.frame) {
                lane.push(queued);
            } else {
                self.bytes -= queued.frame.wire_len();
                self.cost -= cost(class, &queued.frame);
            }
        }
    }

    /// Takes the frames to send next: at most `max_bytes` in all, or one frame that is larger.
    pub fn take(&mut self, max_bytes: usize, now: Millis) -> Vec<Frame> {
        let lens_before = self.lanes.each_ref().map(|lane| lane.queue.len());
        let mut batch = std::mem::take(&mut self.first);
        let mut batch_bytes = batch.iter().map(Frame::wire_len).sum();
        self.bytes -= batch_bytes;
        self.cost -= batch.iter().map(|frame| cost(TrafficClass::Control, frame)).sum::<u64>();
        // As many as fit, if all have the average size.
        batch.reserve(self.len().div_ceil(self.bytes.div_ceil(max_bytes.max(1)).max(1)));
        let mut lanes_without_frames = 0; // in a row
        while self.bytes > 0 && lanes_without_frames < TrafficClass::ALL.len() {
            let frames_before = batch.len();
            match self.take_from_lane(max_bytes, now, &mut batch_bytes, &mut batch) {
                Stop::BatchFull => break,
                Stop::NothingToSend if batch.len() == frames_before => lanes_without_frames += 1,
                Stop::NothingToSend | Stop::DeficitUsed => lanes_without_frames = 0,
            }
            self.turn = (self.turn + 1) % TrafficClass::ALL.len();
            self.has_quantum = false;
        }
        if self.bytes == 0 {
            self.turn = TrafficClass::Control.index();
        }
        self.shrink_control_lane();
        for (lane, len_before) in self.lanes.iter_mut().zip(lens_before) {
            lane.release_slots(len_before);
        }
        batch
    }

    fn take_from_lane(
        &mut self,
        max_bytes: usize,
        now: Millis,
        batch_bytes: &mut usize,
        batch: &mut Vec<Frame>,
    ) -> Stop {
        let class = TrafficClass::ALL[self.turn];
        if !self.has_quantum {
            self.lanes[self.turn].deficit += class.quantum();
            self.has_quantum = true;
        }
        while let Some(len) = self.lanes[self.turn].queue.front().map(|queued| queued.frame.wire_len()) {
            let needs_token = class != TrafficClass::Control;
            if needs_token && !self.has_token(now) {
                break;
            }
            if len > self.lanes[self.turn].deficit {
                return Stop::DeficitUsed;
            }
            if *batch_bytes > 0 && *batch_bytes + len > max_bytes {
                return Stop::BatchFull;
            }
            if needs_token && let Some(bucket) = &mut self.rate_limit {
                bucket.take(now);
                self.last_charged = self.turn;
                self.capped_frames += 1;
            }
            let lane = &mut self.lanes[self.turn];
            let Some(QueuedFrame { frame, .. }) = lane.pop() else { break };
            lane.deficit -= len;
            self.bytes -= len;
            self.cost -= cost(class, &frame);
            *batch_bytes += len;
            batch.push(frame);
        }
        // A lane with nothing to send may not save its deficit for a burst.
        self.lanes[self.turn].deficit = 0;
        Stop::NothingToSend
    }

    /// Whether the rate limit has a token for the lane whose turn it is.
    ///
    /// The limit counts frames, so weights by bytes would give nearly all tokens to the smallest ones. While there are too
    /// few tokens for what is queued, the waiting lanes therefore take them in turn.
    fn has_token(&self, now: Millis) -> bool {
        let Some(bucket) = &self.rate_limit else { return true };
        let queued: usize = self.lanes[1..].iter().map(|lane| lane.queue.len()).sum();
        if bucket.wait_for(u32::try_from(queued).unwrap_or(u32::MAX), now) == 0 {
            return true;
        }
        let mut rotation = (self.last_charged + 1..self.lanes.len()).chain(1..=self.last_charged);
        let next = rotation.find(|index| !self.lanes[*index].queue.is_empty());
        next == Some(self.turn) && bucket.wait_ms(now) == 0
    }

    /// When the rate limit lets the next message through. None if no message waits for it.
    #[must_use]
    pub fn poll_timeout(&self, now: Millis) -> Option<Millis> {
        let bucket = self.rate_limit.as_ref()?;
        self.has_messages().then(|| now.after(bucket.wait_ms(now).max(1)))
    }

    /// The number of queued frames.
    #[must_use]
    pub fn len(&self) -> usize {
        self.first.len() + self.lanes.iter().map(|lane| lane.queue.len()).sum::<usize>()
    }

    /// Whether nothing is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of queued bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes that the queued frames take of the [memory budget](crate::memory).
    #[must_use]
    pub fn cost(&self) -> u64 {
        self.cost
    }

    /// Whether a message or a part of one is queued.
    #[must_use]
    pub fn has_messages(&self) -> bool {
        self.lanes[1..].iter().any(|lane| !lane.queue.is_empty())
    }

    /// Bytes of the memory budget that the control lane takes. For a client, these are the responses that it
    /// has not read.
    #[must_use]
    pub fn unread_bytes(&self) -> u64 {
        let lane = &self.lanes[TrafficClass::Control.index()];
        lane.queue.len() as u64 * FRAME_BYTES + lane.bytes as u64
    }

    /// How full the message lanes are for messages published here, 0 to 100. The fullest lane counts,
    /// measured against the share that local messages may use.
    #[must_use]
    pub fn utilization(&self) -> u8 {
        let of_share = |used: usize, forwarded: usize, share: usize, total: usize| {
            utilization(used as u64, share.min(total.saturating_sub(forwarded)) as u64)
        };
        let of_lane = |class: TrafficClass| {
            let lane = &self.lanes[class.index()];
            let local = lane.amount(Source::Local);
            let forwarded = lane.forwarded;
            let share = self.max_frames_of_source(class);
            let total = self.max_frames(class);
            let by_frames = of_share(local.frames, forwarded.frames, share, total);
            let share = three_quarters(MAX_LANE_BYTES);
            let total = MAX_LANE_BYTES;
            by_frames.max(of_share(local.bytes, forwarded.bytes, share, total))
        };
        of_lane(TrafficClass::Interactive).max(of_lane(TrafficClass::Bulk)).max(of_lane(TrafficClass::Values))
    }
}

fn three_quarters(total: usize) -> usize {
    total - total / 4
}

/// Bytes that a queued frame takes of the memory budget. All queues share a message's payload, so that is
/// counted in the log. Pages and pieces are copies.
fn cost(class: TrafficClass, frame: &Frame) -> u64 {
    let is_page = class == TrafficClass::Repair && record::is_page(&frame.payload);
    let own = if class == TrafficClass::Control || is_page || matches!(frame.app, AppProto::OBJECTS | AppProto::VALUES)
    {
        frame.payload.len() + frame.cap.len()
    } else {
        0
    };
    FRAME_BYTES + own as u64
}

#[cfg(test)]
mod tests;
