//! The streams of objects. The node admits them and moves their records; [`crate::transfer`] decides what is in those.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::admission::OUT_OF_MEMORY;
use super::sessions::PARTIAL;
use super::{Node, SessionId, StreamKind};
use crate::control::Operation;
use crate::frame::{AppProto, Flags, Frame};
use crate::grant::{Action, Grant};
use crate::memory::FRAME_BYTES;
use crate::status::{Reason, Rejection, Status};
use crate::time::Time;
use crate::transfer::{Command, Event, ObjectStats, Peers, Purpose, StreamId};

/// Bytes of a session that may wait for the engine, or to be sent. Windows keep an honest one below; another is closed.
const MAX_WAITING_BYTES: u64 = 16 << 20;
/// Events that the engine gets at once.
const BATCH_EVENTS: usize = 64;

/// What waits for the engine, and what that said last.
#[derive(Debug, Default)]
pub(super) struct ObjectQueue {
    events: VecDeque<Event>,
    bytes: u64,
    bytes_of_session: BTreeMap<u64, u64>,
    peers: Option<Peers>,
    pub(super) stats: ObjectStats,
}

impl ObjectQueue {
    /// Returns the bytes that wait of the event's session.
    pub(super) fn push(&mut self, event: Event) -> u64 {
        let (session, cost) = cost(&event);
        self.events.push_back(event);
        self.bytes += cost;
        *self.bytes_of_session.entry(session).and_modify(|bytes| *bytes += cost).or_insert(cost)
    }

    pub(super) fn set_peers(&mut self, peers: Peers) {
        if self.peers.replace(peers) != Some(peers) {
            self.push(Event::Peers(peers));
        }
    }

    fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        let (session, cost) = cost(&event);
        self.bytes -= cost;
        let left = self.bytes_of_session.remove(&session).map(|bytes| bytes - cost);
        self.bytes_of_session.extend(left.filter(|left| *left > 0).map(|left| (session, left)));
        Some(event)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The session of an event, and its bytes.
fn cost(event: &Event) -> (u64, u64) {
    match event {
        Event::Record(stream, payload) => (stream.session, FRAME_BYTES + payload.len() as u64),
        Event::Opened(stream, ..) | Event::Closed(stream) => (stream.session, FRAME_BYTES),
        Event::Limits(_) | Event::Peers(_) | Event::Drain => (0, FRAME_BYTES),
    }
}

pub(super) fn stream_id(id: SessionId, corr_id: u64) -> StreamId {
    StreamId { session: id.0, corr_id }
}

impl Node {
    /// The right that an operation needs, and what the engine is to do. None if it is not about objects.
    pub(super) fn object_request(&self, operation: Operation) -> Option<(Action<'static>, Purpose)> {
        Some(match operation {
            Operation::Put(put) => (Action::Put, Purpose::Put(put)),
            Operation::Remove { name } => (Action::Put, Purpose::Remove(name)),
            Operation::Get { name } => (Action::Get, Purpose::Get(name)),
            Operation::Has { name } => (Action::Get, Purpose::Has(name)),
            Operation::Transfer { incarnation } => (Action::Gossip, self.link_to(incarnation)),
            _ => return None,
        })
    }

    /// Opens and answers a stream of objects.
    pub(super) fn open_object_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        (action, purpose): (Action<'_>, Purpose),
        grant: &Grant,
        time: Time,
    ) -> Result<(), Rejection> {
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "the START of an object's stream must not have END"));
        }
        grant.permit(action, start.tenant)?;
        let kind = self.admit_stream(StreamKind::Objects)?;
        match purpose {
            Purpose::Link { daemon, .. } => self.accept_link(id, daemon, start.tenant)?,
            Purpose::Put(_) => self.admit_write(0)?,
            _ => {}
        }
        self.sessions.add_stream(id, start, kind);
        self.tokens.insert(id, start.corr_id, grant.expiry(), time);
        self.sessions.push_last(id, Frame::response(start, 200, false, Bytes::new()));
        self.objects.push(Event::Opened(stream_id(id, start.corr_id), start.tenant, purpose));
        self.transfers.want();
        Ok(())
    }

    pub(super) fn handle_object_record(&mut self, id: SessionId, frame: Frame) {
        let waiting = self.objects.push(Event::Record(stream_id(id, frame.corr_id), frame.payload));
        self.update_other_memory();
        if waiting > MAX_WAITING_BYTES || !self.sessions.has_memory_for(0, 100) {
            self.sessions.close(id, Some(Reason::Overflow));
        }
    }

    /// The next events for the engine of objects. Those that aren't taken count in the memory budget.
    pub fn poll_object_events(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.objects.pop()).take(BATCH_EVENTS).collect()
    }

    /// Carries out what the engine of objects has decided.
    pub fn handle_object_commands(&mut self, commands: Vec<Command>, stats: ObjectStats) {
        self.objects.stats = stats;
        self.update_other_memory();
        if stats.kept + stats.cached > 0 {
            self.transfers.want();
        }
        commands.into_iter().for_each(|command| self.handle_object_command(command));
    }

    fn handle_object_command(&mut self, command: Command) {
        let (Command::Send(to, _) | Command::Finish(to, _) | Command::Reject(to, ..)) = command;
        let (id, corr_id) = (SessionId(to.session), to.corr_id);
        let Some(state) = self.sessions.open_mut(id) else { return };
        let Some(stream) = state.protocol.stream(corr_id) else { return };
        let (is_client, is_own) = (state.is_client(), stream.opened_here);
        let request = Frame::new(Flags::REQ, AppProto::OBJECTS, stream.tenant, corr_id, Bytes::new());
        // Readers give way before messages are shed.
        let has_memory = !is_client || self.sessions.has_memory_for(1 << 20, self.config.readiness.shed_at_percent);
        let frame = match command {
            Command::Send(..) if !has_memory => return self.reset_stream(id, corr_id, &OUT_OF_MEMORY),
            Command::Send(_, payload) if is_own => Frame { payload, ..request },
            Command::Send(_, payload) => Frame::response(&request, PARTIAL, false, payload),
            Command::Finish(_, payload) => Frame::response(&request, 200, true, payload),
            Command::Reject(_, rejection, detail) => {
                if rejection.status != Status::NotFound {
                    self.sessions.count_rejection_of(id, rejection.status.reason());
                }
                Frame::response(&request, rejection.status.code(), true, rejection.body_with(corr_id, &detail))
            }
        };
        if frame.flags.has(Flags::END) {
            self.close_stream(id, corr_id);
        }
        self.sessions.push_last(id, frame);
        let (frames, bytes) = self.sessions.queued(id);
        if frames as u64 * FRAME_BYTES + bytes as u64 > MAX_WAITING_BYTES {
            self.sessions.close(id, Some(Reason::Overflow));
        }
    }
}
