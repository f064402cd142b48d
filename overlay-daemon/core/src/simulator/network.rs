//! Virtual time, and connections that behave like TCP's: ordered, delayed, and limited in bandwidth. A cut holds
//! bytes back until it heals.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::random::Random;
use crate::frame::{Frame, MAX_FRAME_BYTES};

/// The address of a machine, which runs one process at a time. Daemons have those below [`MAX_DAEMONS`].
pub(super) type Host = usize;
pub(super) const MAX_DAEMONS: usize = 12;
pub(super) const MAX_HOSTS: usize = 64;

/// Bytes that a socket takes while nothing is acknowledged.
const SOCKET_BUFFER_BYTES: usize = 128 * 1024;
/// A writer that cannot write for this long ends its session: the default of `overlay.write_timeout_ms`.
const WRITE_TIMEOUT_MS: u64 = 5_000;
/// A dial tries the next address after this time without an answer.
const NEXT_ADDRESS_MS: u64 = 250;
const SYN_RETRY_MS: u64 = 1_000;

/// One end of a connection. The two ends differ in the lowest bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Socket(pub(super) usize);

impl Socket {
    fn other(self) -> Self {
        Self(self.0 ^ 1)
    }
}

/// The daemon processes that a process may have heard of, directly or through others: one bit each. Only the checker
/// reads it.
pub(super) type Heard = u128;

/// What happens to a process.
#[derive(Debug)]
pub(super) enum Input {
    /// A dial has succeeded. `caller` is the number that the process gave it.
    Connected {
        socket: Socket,
        to: Host,
        caller: usize,
    },
    /// No address has answered the dial of this caller.
    DialFailed(usize),
    Accepted {
        socket: Socket,
        from: Host,
    },
    Frame(Socket, Frame, Heard),
    Sent(Socket),
    Closed(Socket),
    Timeout,
}

struct Dial {
    from: Host,
    caller: usize,
    generation: u64,
    addresses: Vec<Host>,
    next: usize,
    met_silence: bool,
    deadline: u64,
}

enum Event {
    Input(Host, Input),
    Dial(Dial),
    /// The oldest packet of this sender may have arrived.
    Arrival(Socket),
    Departure(Socket),
    WriteTimeout(Socket, u64),
}

struct Packet {
    arrives_at: u64,
    /// None closes the connection.
    frame: Option<Frame>,
    heard: Heard,
}

/// A socket, with what it has sent and the other end has not yet read.
struct Endpoint {
    host: Host,
    is_open: bool,
    latency_ms: u64,
    packets: VecDeque<Packet>,
    has_arrival_event: bool,
    busy_until_us: u64,
    /// Since when its writer waits for room in the socket's buffer.
    stalled_since: Option<u64>,
    reads_from: u64,
}

#[derive(Clone, Copy, Default)]
struct Machine {
    generation: u64,
    is_listening: bool,
    /// It answers no packet at all, as after a power failure.
    is_off: bool,
    is_paused: bool,
    /// A bit for each host that its packets do not reach.
    blocked: u64,
}

pub(super) struct Network {
    pub(super) now: u64,
    pub(super) random: Random,
    pub(super) bytes_per_ms: u64,
    /// The bytes per millisecond from one host to another, where they are fewer.
    pub(super) slow: BTreeMap<(Host, Host), u64>,
    pub(super) max_latency_ms: u64,
    events: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    endpoints: Vec<Endpoint>,
    machines: [Machine; MAX_HOSTS],
    /// Senders whose packets wait at a cut.
    held: BTreeSet<Socket>,
}

impl Network {
    pub(super) fn new(mut random: Random) -> Self {
        Self {
            now: 0,
            bytes_per_ms: random.pick(&[1_000, 10_000, 100_000]),
            max_latency_ms: random.pick(&[1, 5, 40]),
            random,
            events: BTreeMap::new(),
            scheduled: 0,
            endpoints: Vec::new(),
            machines: [Machine::default(); MAX_HOSTS],
            held: BTreeSet::new(),
            slow: BTreeMap::new(),
        }
    }

    fn schedule(&mut self, at: u64, event: Event) {
        self.scheduled += 1;
        self.events.insert((at.max(self.now), self.scheduled), event);
    }

    pub(super) fn wake(&mut self, host: Host, at: u64) {
        self.schedule(at, Event::Input(host, Input::Timeout));
    }

    /// Jumps to the next input of any process, or to `until` if there is none before.
    pub(super) fn next(&mut self, until: u64) -> Option<(Host, Input)> {
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= until) {
            self.now = entry.key().0;
            let input = match entry.remove() {
                Event::Input(host, input) => Some((host, input)),
                Event::Dial(dial) => self.attempt(dial),
                Event::Arrival(sender) => self.arrive(sender),
                Event::Departure(sender) => self.depart(sender),
                Event::WriteTimeout(socket, since) => self.time_out(socket, since),
            };
            if input.is_some() {
                return input;
            }
        }
        self.now = until;
        None
    }

    pub(super) fn reaches(&self, from: Host, to: Host) -> bool {
        self.machines[from].blocked & (1 << to) == 0
    }

    pub(super) fn is_open(&self, socket: Socket) -> bool {
        self.endpoints[socket.0].is_open
    }

    /// Connects to the first of the addresses that answers.
    pub(super) fn dial(&mut self, from: Host, caller: usize, addresses: Vec<Host>, timeout_ms: u64) {
        let generation = self.machines[from].generation;
        let deadline = self.now + timeout_ms;
        let at = self.now + 4 * self.random.within(1..self.max_latency_ms + 1);
        self.schedule(
            at,
            Event::Dial(Dial { from, caller, generation, addresses, next: 0, met_silence: false, deadline }),
        );
    }

    fn attempt(&mut self, mut dial: Dial) -> Option<(Host, Input)> {
        let from = dial.from;
        if self.machines[from].generation != dial.generation {
            return None;
        }
        let to = dial.addresses.get(dial.next).copied().filter(|_| self.now < dial.deadline);
        let Some(to) = to else {
            if !dial.met_silence || self.now >= dial.deadline {
                return Some((from, Input::DialFailed(dial.caller)));
            }
            let at = dial.deadline.min(self.now + SYN_RETRY_MS - NEXT_ADDRESS_MS);
            self.schedule(at, Event::Dial(Dial { next: 0, met_silence: false, ..dial }));
            return None;
        };
        let target = self.machines[to];
        let is_frozen = target.is_off || target.is_paused || self.machines[from].is_paused;
        let is_silent = is_frozen || !self.reaches(from, to) || !self.reaches(to, from);
        if is_silent || !target.is_listening {
            (dial.next, dial.met_silence) = (dial.next + 1, dial.met_silence || is_silent);
            self.schedule(self.now + if is_silent { NEXT_ADDRESS_MS } else { 1 }, Event::Dial(dial));
            return None;
        }
        let socket = Socket(self.endpoints.len());
        let latency_ms = self.random.within(1..self.max_latency_ms + 1);
        self.endpoints.extend([from, to].map(|host| Endpoint {
            host,
            is_open: true,
            latency_ms,
            packets: VecDeque::new(),
            has_arrival_event: false,
            busy_until_us: 0,
            stalled_since: None,
            reads_from: 0,
        }));
        self.schedule(self.now, Event::Input(to, Input::Accepted { socket: socket.other(), from }));
        Some((from, Input::Connected { socket, to, caller: dial.caller }))
    }

    /// Writes frames. Returns whether the socket took them at once; otherwise [`Input::Sent`] follows.
    pub(super) fn send(&mut self, socket: Socket, frames: impl IntoIterator<Item = Frame>, heard: Heard) -> bool {
        let is_cut = self.is_cut(socket);
        let hosts = (self.endpoints[socket.0].host, self.endpoints[socket.other().0].host);
        let bytes_per_ms = self.slow.get(&hosts).copied().unwrap_or(self.bytes_per_ms);
        let endpoint = &mut self.endpoints[socket.0];
        if !endpoint.is_open {
            return false;
        }
        endpoint.busy_until_us = endpoint.busy_until_us.max(self.now * 1_000);
        for frame in frames {
            assert!(frame.wire_len() <= MAX_FRAME_BYTES, "a frame has {} bytes", frame.wire_len());
            endpoint.busy_until_us += frame.wire_len() as u64 * 1_000 / bytes_per_ms;
            let arrives_at = endpoint.busy_until_us / 1_000 + endpoint.latency_ms;
            endpoint.packets.push_back(Packet { arrives_at, frame: Some(frame), heard });
        }
        let departs_at = endpoint.busy_until_us / 1_000;
        self.expect_arrival(socket, self.now);
        let is_sent = departs_at == self.now && !is_cut;
        if !is_sent {
            self.schedule(departs_at, Event::Departure(socket));
        }
        is_sent
    }

    fn is_cut(&self, sender: Socket) -> bool {
        !self.reaches(self.endpoints[sender.0].host, self.endpoints[sender.other().0].host)
    }

    fn depart(&mut self, socket: Socket) -> Option<(Host, Input)> {
        let is_cut = self.is_cut(socket);
        let endpoint = &mut self.endpoints[socket.0];
        let frames = endpoint.packets.iter().filter_map(|packet| packet.frame.as_ref());
        if is_cut && frames.map(Frame::wire_len).sum::<usize>() > SOCKET_BUFFER_BYTES {
            endpoint.stalled_since = Some(self.now);
            self.schedule(self.now + WRITE_TIMEOUT_MS, Event::WriteTimeout(socket, self.now));
            return None;
        }
        endpoint.is_open.then_some((endpoint.host, Input::Sent(socket)))
    }

    fn time_out(&mut self, socket: Socket, since: u64) -> Option<(Host, Input)> {
        let endpoint = &self.endpoints[socket.0];
        (endpoint.is_open && endpoint.stalled_since == Some(since)).then_some((endpoint.host, Input::Closed(socket)))
    }

    fn expect_arrival(&mut self, sender: Socket, not_before: u64) {
        let endpoint = &mut self.endpoints[sender.0];
        if let Some(packet) = endpoint.packets.front().filter(|_| !endpoint.has_arrival_event) {
            let at = packet.arrives_at.max(not_before);
            endpoint.has_arrival_event = true;
            self.schedule(at, Event::Arrival(sender));
        }
    }

    fn arrive(&mut self, sender: Socket) -> Option<(Host, Input)> {
        let receiver = sender.other();
        let Endpoint { host, is_open, reads_from, .. } = self.endpoints[receiver.0];
        if self.is_cut(sender) {
            self.held.insert(sender);
            return None;
        }
        self.endpoints[sender.0].has_arrival_event = false;
        if is_open && reads_from > self.now {
            self.expect_arrival(sender, reads_from.min(self.now + 1_000));
            return None;
        }
        let packet = self.endpoints[sender.0].packets.pop_front()?;
        self.expect_arrival(sender, self.now);
        match packet.frame {
            Some(frame) if is_open => Some((host, Input::Frame(receiver, frame, packet.heard))),
            None if is_open => Some((host, Input::Closed(receiver))),
            Some(_) if !self.machines[host].is_off => {
                self.send_close(receiver); // a reset
                None
            }
            _ => None,
        }
    }

    fn send_close(&mut self, socket: Socket) {
        let endpoint = &mut self.endpoints[socket.0];
        let arrives_at = self.now.max(endpoint.busy_until_us / 1_000) + endpoint.latency_ms;
        endpoint.packets.push_back(Packet { arrives_at, frame: None, heard: 0 });
        self.expect_arrival(socket, self.now);
    }

    /// Closes a socket after what it has sent. The kernel may give up on what waits at a cut, or deliver it late.
    pub(super) fn close(&mut self, socket: Socket) {
        if !std::mem::take(&mut self.endpoints[socket.0].is_open) {
            return;
        }
        if self.is_cut(socket) && !self.random.one_in(3) {
            self.endpoints[socket.0].packets.clear();
        } else {
            self.send_close(socket);
        }
    }

    pub(super) fn pause_reading(&mut self, socket: Socket, until: u64) {
        self.endpoints[socket.0].reads_from = until;
    }

    pub(super) fn listen(&mut self, host: Host, is_listening: bool) {
        (self.machines[host].is_listening, self.machines[host].is_off) = (is_listening, false);
    }

    pub(super) fn set_paused(&mut self, host: Host, is_paused: bool) {
        self.machines[host].is_paused = is_paused;
    }

    pub(super) fn is_paused(&self, host: Host) -> bool {
        self.machines[host].is_paused
    }

    /// Ends the process of a host. What has not left the machine is lost. Unless `is_silent`, its connections are reset.
    pub(super) fn kill(&mut self, host: Host, is_silent: bool) {
        let Machine { generation, blocked, .. } = self.machines[host];
        self.machines[host] = Machine { generation: generation + 1, blocked, is_off: is_silent, ..Machine::default() };
        for socket in (0..self.endpoints.len()).map(Socket) {
            if self.endpoints[socket.0].host != host || !self.is_open(socket) {
                continue;
            }
            let is_cut = self.is_cut(socket);
            let endpoint = &mut self.endpoints[socket.0];
            let sent_by = self.now + endpoint.latency_ms;
            endpoint.packets.retain(|packet| !is_cut && packet.arrives_at < sent_by);
            (endpoint.is_open, endpoint.busy_until_us) = (false, 0);
            if !is_silent {
                self.send_close(socket);
            }
        }
    }

    pub(super) fn block(&mut self, from: Host, to: Host) {
        self.machines[from].blocked |= 1 << to;
    }

    /// Ends all cuts. Each connection goes on with its next retransmission.
    pub(super) fn heal(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.blocked = 0);
        for sender in std::mem::take(&mut self.held) {
            let at = self.now + self.random.within(0..1_500);
            self.schedule(at, Event::Arrival(sender));
            if self.endpoints[sender.0].stalled_since.take().is_some() {
                self.schedule(at, Event::Departure(sender));
            }
        }
    }
}
