//! A daemon at the edge has one link for all its peers, so a duplicate from one peer delays the messages of another.
//! A [`SharedLink`] is one direction of such a link. Its connections get equal shares, as TCP's do over time.

use std::collections::{BTreeMap, VecDeque};

/// A busy link moves its bytes in steps of this length.
pub(super) const STEP_MS: u64 = 5;
/// Bytes that a socket takes while nothing is acknowledged.
pub(super) const SOCKET_BUFFER_BYTES: usize = 128 * 1024;
/// A frame that takes this long ends its session. This is the default of `overlay.write_timeout_ms`, and of
/// `overlay.read_timeout_ms`.
pub(super) const FRAME_TIMEOUT_MS: u64 = 5_000;
/// The length of the router's queue. TCP keeps it full, so it delays all connections of a busy link.
const ROUTER_QUEUE_MS: u64 = 200;

/// What a step has done to a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress<Packet> {
    Crossed(Packet),
    /// The socket has taken the rest of a write that had to wait.
    Written,
    WriteTimedOut,
    ReadTimedOut,
}

/// What one connection still has to send.
struct Flow<Packet> {
    /// The packets and their sizes.
    packets: VecDeque<(Packet, usize)>,
    unsent_bytes: usize,
    /// How much of the first packet has crossed.
    sent_bytes: usize,
    /// Since when that packet has been the first.
    first_since: u64,
    is_writer_waiting: bool,
}

impl<Packet> Flow<Packet> {
    fn advance(&mut self, bytes: usize, now: u64, mut report: impl FnMut(Progress<Packet>)) {
        self.unsent_bytes -= bytes;
        self.sent_bytes += bytes;
        while self.packets.front().is_some_and(|(_, size)| *size <= self.sent_bytes) {
            let (packet, size) = self.packets.pop_front().unwrap();
            self.sent_bytes -= size;
            self.first_since = now;
            report(Progress::Crossed(packet));
        }
        if self.is_writer_waiting && self.unsent_bytes <= SOCKET_BUFFER_BYTES {
            self.is_writer_waiting = false;
            report(Progress::Written);
        }
        if self.first_since + FRAME_TIMEOUT_MS <= now {
            self.first_since = now;
            if self.is_writer_waiting {
                report(Progress::WriteTimedOut);
            }
            if self.sent_bytes > 0 {
                report(Progress::ReadTimedOut);
            }
        }
    }
}

pub(super) struct SharedLink<Sender, Packet> {
    pub(super) bytes_per_ms: u64,
    /// Whether its next step is scheduled.
    pub(super) has_step_event: bool,
    flows: BTreeMap<Sender, Flow<Packet>>,
}

impl<Sender: Copy + Ord, Packet> SharedLink<Sender, Packet> {
    pub(super) fn new(bytes_per_ms: u64) -> Self {
        Self { bytes_per_ms, has_step_event: false, flows: BTreeMap::new() }
    }

    /// Queues a packet. Returns whether the socket has taken it. If not, [`Progress::Written`] follows.
    pub(super) fn push(&mut self, sender: Sender, packet: Packet, bytes: usize, now: u64) -> bool {
        let flow = self.flows.entry(sender).or_insert_with(|| Flow {
            packets: VecDeque::new(),
            unsent_bytes: 0,
            sent_bytes: 0,
            first_since: now,
            is_writer_waiting: false,
        });
        flow.packets.push_back((packet, bytes));
        flow.unsent_bytes += bytes;
        flow.is_writer_waiting = flow.unsent_bytes > SOCKET_BUFFER_BYTES;
        !flow.is_writer_waiting
    }

    pub(super) fn discard(&mut self, sender: Sender) {
        self.flows.remove(&sender);
    }

    pub(super) fn has_packets_of(&self, sender: Sender) -> bool {
        self.flows.contains_key(&sender)
    }

    /// The connections that have something to send.
    pub(super) fn senders(&self) -> impl Iterator<Item = Sender> {
        self.flows.keys().copied()
    }

    /// How long a packet that crosses now waits in the router.
    pub(super) fn queue_ms(&self) -> u64 {
        let unsent_bytes: usize = self.flows.values().map(|flow| flow.unsent_bytes).sum();
        ROUTER_QUEUE_MS.min(unsent_bytes as u64 / self.bytes_per_ms)
    }

    /// Moves the bytes of one step. The connections in `cut` get none.
    pub(super) fn step(&mut self, cut: &[Sender], now: u64) -> Vec<(Sender, Progress<Packet>)> {
        let demand = |sender: &Sender, flow: &Flow<Packet>| if cut.contains(sender) { 0 } else { flow.unsent_bytes };
        // The smallest demands come first, so that the others share what those leave.
        let mut flows = Vec::from_iter(&mut self.flows);
        flows.sort_by_key(|(sender, flow)| demand(sender, flow));
        let count = flows.len();
        let mut budget = (self.bytes_per_ms * STEP_MS) as usize;
        let mut events = Vec::new();
        for (served, (sender, flow)) in flows.into_iter().enumerate() {
            let bytes = demand(sender, flow).min(budget / (count - served));
            budget -= bytes;
            flow.advance(bytes, now, |progress| events.push((*sender, progress)));
        }
        self.flows.retain(|_, flow| !flow.packets.is_empty());
        events
    }
}

#[test]
fn connections_share_a_link_equally_and_leave_none_of_it_unused() {
    let mut link = SharedLink::new(100);
    assert!(!link.push("long", (), 200_000, 0));
    assert!(link.push("short", (), 50_000, 0));
    assert!(!link.push("cut", (), 200_000, 0));
    let mut events = Vec::new();
    for now in (STEP_MS..=FRAME_TIMEOUT_MS).step_by(STEP_MS as usize) {
        for (sender, progress) in link.step(&["cut"], now) {
            events.push((now, sender, progress));
        }
    }
    let expected = [
        (1_000, "short", Progress::Crossed(())),
        (1_190, "long", Progress::Written),
        (2_500, "long", Progress::Crossed(())),
        (5_000, "cut", Progress::WriteTimedOut),
    ];
    assert_eq!(events, expected);
}
