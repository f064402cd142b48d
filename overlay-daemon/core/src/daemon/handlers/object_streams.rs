//! Connects streams to the object engine, [`crate::objects`].
//!
//! The engine runs on another thread and knows nothing of tokens or quotas. So the `Daemon` authorizes and admits each
//! stream, and queues its frames as events. The shell carries events to the engine ([`Daemon::poll_object_events`]), and
//! brings commands back ([`Daemon::handle_object_commands`]).
//!
//! A client's stream is one request, such as a put or a get. A peer stream stays open, and carries all transfers of a
//! tenant.

use bytes::Bytes;
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::grant::{Action, Grant};
use overlay_protocol::identity::TenantId;
use overlay_protocol::object::ObjectRecord;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::report::ObjectStats;
use overlay_protocol::status::{Reason, Status};
use overlay_protocol::time::Time;

use crate::daemon::Daemon;
use crate::daemon::limits::admission;
use crate::daemon::model::events::{Arrival, SessionId};
use crate::daemon::model::request::{KEEPS_STREAM, Turn};
use crate::daemon::state::session_state::StreamKind;
use crate::daemon::state::sessions::PARTIAL;
use crate::daemon::streams::object_queue::{MAX_WAITING_BYTES, stream_id};
use crate::objects::{Command, Event, Purpose};

impl Daemon {
    /// Takes the next events for the object engine. Events count in the memory budget until they are taken.
    pub fn poll_object_events(&mut self) -> Vec<Event> {
        // Add the held `Read` records for which there is memory now.
        for read in self.streams.downloads.poll_reads(&self.cx) {
            self.streams.objects.push(read);
        }
        self.streams.objects.take_batch()
    }

    /// Carries out the object engine's commands, and stores its latest statistics.
    pub fn handle_object_commands(&mut self, commands: Vec<Command>, stats: ObjectStats) {
        // The statistics include the memory of stored objects, which shrinks the budget that is left for sessions.
        self.streams.objects.stats = stats;
        self.update_other_memory();
        // Objects are in use if this daemon has any copy, as a keeper or in its cache. It then needs peer streams.
        if stats.kept + stats.cached > 0 {
            self.transfers.enable();
        }
        for command in commands {
            self.streams.handle_command(&mut self.cx, command);
        }
    }

    /// Opens a stream of objects, and accepts its START. The engine sends all further answers.
    ///
    /// Returns which side acts next: the client if it has pieces to upload, and otherwise the daemon. A request that
    /// waits long for its client stops counting against the quota of requests in flight.
    pub(super) fn open_object_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        purpose: Purpose,
        grant: &Grant,
        time: Time,
    ) -> Result<Turn, Rejection> {
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "the START of an object's stream must not have END"));
        }
        self.permit_objects(&purpose, grant, start.tenant)?;
        let kind = admission::admit_stream(&self.cx, StreamKind::Objects)?;
        let stream = stream_id(id, start.corr_id);
        match purpose {
            // Fails unless `daemon` is a peer, or if the session has a peer stream for this tenant already.
            Purpose::PeerStream { daemon, .. } => {
                self.transfers.accept_peer_stream(&mut self.cx, id, daemon, start.tenant)?
            }
            Purpose::Get(name) => self.streams.downloads.open(stream, name),
            _ => {}
        }
        let is_upload = matches!(purpose, Purpose::Put(_) | Purpose::Upload(_));
        self.cx.sessions.add_stream(id, start, kind);
        self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);
        self.cx.sessions.push_last(id, Frame::response(start, 200, KEEPS_STREAM, Bytes::new()));
        self.streams.objects.push(Event::Opened(stream, start.tenant, purpose));
        self.transfers.enable();
        Ok(if is_upload { Turn::Client } else { Turn::Daemon })
    }

    /// Checks that a token allows a request. A large value is stored as an object, so the permission for the value also
    /// covers that object.
    fn permit_objects(&self, purpose: &Purpose, grant: &Grant, tenant: TenantId) -> Result<(), Rejection> {
        let permit = |action| grant.permit(action, tenant);
        match purpose {
            Purpose::Get(name) | Purpose::Has(name) => match permit(Action::Get) {
                // The token may read a value that refers to this object.
                Err(_) if self.cx.values.shows_object(*name, grant, tenant) => Ok(()),
                result => result,
            },
            Purpose::Put(_)
            | Purpose::Upload(_)
            | Purpose::Extend(..)
            | Purpose::Claim(_)
            | Purpose::Capacity
            | Purpose::Space => permit(Action::WriteLarge).or_else(|_| permit(Action::Put)),
            // `WriteLarge` is not enough to remove an object.
            Purpose::Remove(_) => permit(Action::Put),
            // A list reveals names, and a name is all that it takes to read an object.
            Purpose::List => permit(Action::Admin).and_then(|()| permit(Action::Get)),
            Purpose::PeerStream { .. } => permit(Action::Gossip),
        }
    }

    /// Handles a frame after the START, on a stream that a client or a peer has opened. A rejection ends the stream.
    pub(super) fn handle_object_request(&mut self, id: SessionId, frame: Frame, arrival: Arrival) {
        let corr_id = frame.corr_id;
        if let Err(rejection) = self.accept_object_record(id, frame, arrival) {
            self.streams.reset_stream(&mut self.cx, id, corr_id, rejection);
        }
    }

    /// Admits a record, notes the progress of its request, and queues the record. The `Daemon` looks only at the records
    /// that affect memory or quotas. All others go to the engine unchecked.
    fn accept_object_record(&mut self, id: SessionId, frame: Frame, arrival: Arrival) -> Result<(), Rejection> {
        let stream = stream_id(id, frame.corr_id);
        match ObjectRecord::decode(frame.payload.clone()) {
            // A client's request for pieces waits in `downloads` until there is memory for the answer.
            Some(ObjectRecord::Read(name, ranges)) if self.streams.downloads.object_of(stream) == Some(name) => {
                return self.streams.downloads.handle_read(stream, ranges);
            }
            // A put sends each piece as `Data`, and ends with `Done`. From then on, the client waits for the daemon.
            Some(ObjectRecord::Data(piece)) => {
                admission::admit_piece(&self.cx, piece.len() as u64)?;
                self.cx.sessions.continue_pending(id, frame.corr_id, Turn::Client, arrival.received_at);
            }
            Some(ObjectRecord::Done(_)) => {
                self.cx.sessions.continue_pending(id, frame.corr_id, Turn::Daemon, arrival.received_at);
            }
            _ => {}
        }
        self.queue_object_record(id, frame);
        Ok(())
    }

    /// Handles a response on a peer stream that this daemon opened. If the stream ends, for example because its token
    /// has expired, it is reopened within a second.
    pub(super) fn handle_peer_stream_response(&mut self, id: SessionId, response: Frame) {
        if response.flags.has(Flags::END) {
            self.streams.close_stream(&mut self.cx, id, response.corr_id);
        } else if response.code == PARTIAL {
            return self.queue_object_record(id, response);
        } else if response.code == 200
            && let Some(daemon) = self.transfers.daemon(id)
        {
            let purpose = self.cx.peer_stream_to(daemon);
            self.streams.objects.push(Event::Opened(stream_id(id, response.corr_id), response.tenant, purpose));
        }
        self.cx.sessions.count_useless(id, 1);
    }

    /// Queues a record for the engine. Closes the session if it has too much queued, or if memory is used up.
    fn queue_object_record(&mut self, id: SessionId, frame: Frame) {
        let waiting = self.streams.objects.push(Event::Record(stream_id(id, frame.corr_id), frame.payload));
        self.update_other_memory();
        if waiting > MAX_WAITING_BYTES || self.cx.sessions.is_out_of_memory() {
            self.cx.sessions.close(id, Some(Reason::Overflow));
        }
    }
}
