//! Dispatches incoming frames.
//!
//! The session's protocol state machine first validates a frame, and turns it into an [`Event`]. The event selects the
//! handler. For example, a START goes to `start`, and the later frames of a publish stream go to `publishing`. Flow
//! control runs last, because the handler decides whether the frame counts as [useless](overlay_protocol::flood).
//!
//! The side that has opened a stream sends *requests* on it, and gets *responses*. Between peers, each daemon opens a
//! gossip stream for each tenant, and sends its records as requests.

use bytes::Bytes;
use overlay_protocol::control::{DaemonHello, Hello, HelloReply, TOO_OLD};
use overlay_protocol::frame::{AppProto, Flags, Frame};
use overlay_protocol::grant::Grant;
use overlay_protocol::record::Record;
use overlay_protocol::rejection::Rejection;
use overlay_protocol::session::{Event, State};
use overlay_protocol::status::{Reason, Status};
use overlay_protocol::time::Time;
use overlay_protocol::values::ClientVersion;

use crate::admission::request_kind::RequestKind;
use crate::daemon::Daemon;
use crate::daemon::limits::admission;
use crate::daemon::limits::flow_control;
use crate::daemon::model::events::{Arrival, Output, SessionId};
use crate::daemon::model::peer_problem::PeerProblem;
use crate::daemon::model::request::{ENDS_STREAM, KEEPS_STREAM, NO_PAYLOAD};
use crate::daemon::publish::answers;
use crate::daemon::publish::uploads;
use crate::daemon::state::publisher::Publisher;
use crate::daemon::state::session_state::{SessionKind, SessionState, StreamKind};
use crate::daemon::streams::object_queue::stream_id;
use crate::gossip::LinkId;
use crate::values;

impl Daemon {
    /// Handles a frame. If the frame is a START, `token` is the result of verifying its capability token.
    pub fn handle_frame(
        &mut self,
        id: SessionId,
        frame: Frame,
        token: Option<Result<Grant, Rejection>>,
        arrival: impl Into<Arrival>,
    ) {
        let arrival = arrival.into();
        let time = arrival.time;
        // The state machine consumes the frame, and flow control still needs its header afterwards.
        let header = frame.header();
        let Some(event) = self.process_frame(id, frame, &header, time) else { return };
        // Any frame shows that a peer is alive. Gossip records arrive as requests, and their handlers note that.
        if !matches!(event, Event::Request(_))
            && let Some(peer) = self.cx.sessions.get(id).and_then(SessionState::peer)
        {
            self.cx.gossip.handle_activity(peer.link, time.now);
        }
        match event {
            // A late frame of a stream that has ended.
            Event::Ignored => self.cx.sessions.count_useless(id, 1),
            Event::Ping(ping) => self.handle_ping(id, &ping, arrival),
            Event::Pong(asked_at) => self.handle_pong(id, asked_at, time.now),
            Event::Hello(frame, hello) => self.handle_hello(id, &frame, hello, arrival),
            Event::HelloAccepted(reply) => self.handle_hello_accepted(id, reply, time),
            Event::HelloRejected(rejection) => {
                if let Some(peer) = self.cx.peer_of(id) {
                    self.peering.health.note_problem(&mut self.cx, peer, PeerProblem::of_hello(&rejection));
                }
                self.cx.sessions.close(id, None);
            }
            Event::Start(start) => self.handle_start(id, &start, token, arrival),
            Event::Request(frame) => self.handle_request(id, frame, arrival),
            Event::End(frame) => self.handle_end(id, &frame),
            // A response on a stream that this daemon has opened to a peer. On a stream for objects, it may carry data.
            // Any other response is about a gossip stream, and carries none.
            Event::Response(frame) if frame.app == AppProto::OBJECTS => self.handle_peer_stream_response(id, frame),
            Event::Response(frame) => {
                self.cx.sessions.count_useless(id, 1);
                self.peering.streams.handle_gossip_response(&mut self.cx, &mut self.peering.health, id, &frame, time);
                // The second session with a peer, for objects, is requested only once it has accepted a gossip stream.
                self.transfers.check_soon();
            }
        }
        flow_control::acknowledge(&mut self.cx, id, &header);
        flow_control::check_flood(&mut self.cx, id, time.now);
    }

    /// Handles a frame whose payload could not be decompressed. Rejects the frame, and any upload that it is part of.
    ///
    /// The shell calls this instead of `handle_frame`.
    pub fn handle_corrupt_payload(&mut self, id: SessionId, frame: Frame, rejection: &Rejection, time: Time) {
        let header = frame.header();
        match self.process_frame(id, frame, &header, time) {
            Some(Event::Start(_)) => self.cx.sessions.reject(id, &header, rejection, ENDS_STREAM),
            Some(Event::Request(_)) => {
                uploads::reject_upload(&mut self.cx, id, header.corr_id);
                match self.cx.sessions.stream_kind_mut(id, header.corr_id) {
                    // A publisher matches answers to messages by their order, so the rejection waits for its turn.
                    Some(StreamKind::Publish { .. }) => {
                        answers::reject_message(&mut self.cx, id, header.corr_id, rejection.clone())
                    }
                    // Such a stream may spread one request over many frames, so the whole stream ends.
                    Some(StreamKind::Objects | StreamKind::Values { .. }) => {
                        self.streams.reset_stream(&mut self.cx, id, header.corr_id, rejection.clone());
                    }
                    _ => self.cx.sessions.reject(id, &header, rejection, KEEPS_STREAM),
                }
            }
            // The stream ends as usual, from the header alone. Any other frame is dropped without an answer.
            Some(Event::End(_)) => self.handle_end(id, &header),
            Some(_) => self.cx.sessions.count_useless(id, 1),
            None => return,
        }
        flow_control::acknowledge(&mut self.cx, id, &header);
        flow_control::check_flood(&mut self.cx, id, time.now);
    }

    /// Ends a stream. The END is useless unless the stream has carried a message or is a download. A publisher with many
    /// topics ends a stream for each message, and a reader for each object. Only their quota may limit them.
    fn handle_end(&mut self, id: SessionId, frame: &Frame) {
        let has_published = uploads::publisher(&self.cx, id, frame.corr_id).is_some_and(Publisher::has_published);
        let is_download = self.streams.downloads.object_of(stream_id(id, frame.corr_id)).is_some();
        if !has_published && !is_download {
            self.cx.sessions.count_useless(id, 1);
        }
        self.streams.handle_end(&mut self.cx, id, frame);
    }

    /// Runs a frame through the session's protocol state machine. Returns None if the session is closing, or if the
    /// frame is illegal and has been rejected.
    fn process_frame(&mut self, id: SessionId, frame: Frame, header: &Frame, time: Time) -> Option<Event> {
        let state = self.cx.sessions.open_mut(id)?;
        let was_handshake = state.protocol.state() == State::Handshake;
        match state.protocol.handle_frame(frame, time.now) {
            Ok(event) => {
                // A ping that is due soon is sent now. On an idle session, this frame is the peer's own ping, so the
                // pong and this ping share a packet.
                if let Some(ping) = state.protocol.poll_early_ping(time.now) {
                    self.cx.sessions.push(id, ping);
                    self.cx.sessions.schedule(id);
                }
                Some(event)
            }
            Err(rejection) => {
                // A rejected START is answered with END, unless that would close an open stream with the same
                // `corr_id`.
                let is_new = state.protocol.stream(header.corr_id).is_none();
                self.cx.sessions.reject(id, header, &rejection, is_new && header.flags.has(Flags::START));
                // A session that doesn't begin with a valid HELLO is closed, once the rejection is sent.
                if was_handshake {
                    self.cx.sessions.close_when_sent(id);
                }
                flow_control::check_flood(&mut self.cx, id, time.now);
                None
            }
        }
    }

    /// Handles the HELLO of a session that the other end has dialed. HELLO is a request, so it passes admission like
    /// any other.
    fn handle_hello(&mut self, id: SessionId, frame: &Frame, hello: Hello, arrival: Arrival) {
        match admission::begin_request(&mut self.cx, id, RequestKind::Hello, NO_PAYLOAD, arrival) {
            Ok(request) => {
                self.answer_hello(id, frame, hello, arrival.time);
                self.cx.sessions.end_request(id, request);
            }
            Err(rejection) => self.cx.sessions.reject_session(id, &rejection),
        }
    }

    /// Establishes the session, or rejects it. A connection that was not admitted when it opened stays open until now,
    /// so that the answer to its HELLO can give the reason. `state.rejection` has that reason.
    fn answer_hello(&mut self, id: SessionId, frame: &Frame, hello: Hello, time: Time) {
        if let Some(daemon) = hello.daemon.as_ref().filter(|daemon| daemon.is_too_old()) {
            self.peering.note_too_old(&mut self.cx, id, daemon);
        }
        let Some(state) = self.cx.sessions.get_mut(id) else { return };
        let rejection = if hello.is_too_old() { Some(TOO_OLD) } else { state.rejection.clone() };
        if let Some(rejection) = rejection {
            self.cx.sessions.reject(id, frame, &rejection, ENDS_STREAM);
            return self.cx.sessions.close_when_sent(id);
        }
        let reply = HelloReply::new(self.cx.hello.clone(), self.cx.config.overlay.per_peer_inflight)
            .with_transports(&self.cx.config.accepted_transports());
        let response = state.protocol.answer_hello(frame, &reply);
        if hello.records.is_some() {
            state.version = ClientVersion::Named;
        }
        self.cx.sessions.push(id, response);
        self.cx.sessions.output(Output::Established(id));
        self.cx.sessions.schedule(id);
        self.handle_daemon_hello(id, hello.daemon, time);
    }

    /// Establishes a session that this daemon has dialed, unless the other daemon is too old.
    fn handle_hello_accepted(&mut self, id: SessionId, reply: HelloReply, time: Time) {
        if let Some(daemon) = reply.daemon.as_ref().filter(|daemon| daemon.is_too_old()) {
            self.peering.note_too_old(&mut self.cx, id, daemon);
            return self.cx.sessions.close(id, Some(Reason::Protocol));
        }
        self.cx.sessions.output(Output::Established(id));
        self.cx.sessions.schedule(id);
        self.handle_daemon_hello(id, reply.daemon, time);
    }

    /// Handles a frame of a publish stream, passes the resulting gossip on, and sends the answers that are due.
    fn handle_publish(&mut self, id: SessionId, frame: Frame, arrival: Arrival) {
        let corr_id = frame.corr_id;
        let accepted = self.publishing.accept_publish(&mut self.cx, id, frame, arrival);
        self.handle_gossip_output(arrival.time.now);
        match accepted {
            Ok(()) => answers::send_answers(&mut self.cx, id, corr_id),
            Err(rejection) => answers::reject_message(&mut self.cx, id, corr_id, rejection),
        }
    }

    /// Dispatches a frame of an open stream by the stream's kind.
    fn handle_request(&mut self, id: SessionId, frame: Frame, arrival: Arrival) {
        let stream = self.cx.sessions.stream(id, frame.corr_id);
        match stream.map(|stream| &stream.kind) {
            Some(StreamKind::Publish { .. }) => self.handle_publish(id, frame, arrival),
            Some(StreamKind::Objects) => self.handle_object_request(id, frame, arrival),
            Some(StreamKind::Values { .. }) => self.handle_value_request(id, &frame, arrival),
            Some(StreamKind::GossipIn) => self.handle_gossip(id, frame, arrival.time),
            // On these streams, only this daemon sends data.
            Some(StreamKind::Subscribe(_) | StreamKind::GossipOut { .. }) => {
                let rejection = Rejection::new(Status::BadRequest, "a subscription takes no requests");
                self.cx.sessions.reject(id, &frame, &rejection, KEEPS_STREAM);
            }
            None => {}
        }
    }

    /// Dispatches a record from a peer's gossip stream, which carries both values and messages.
    fn handle_gossip(&mut self, id: SessionId, frame: Frame, time: Time) {
        let Some(peer) = self.cx.sessions.get_mut(id).and_then(SessionState::peer_mut) else { return };
        peer.received_bytes += frame.wire_len() as u64;
        let link = peer.link;
        self.cx.sessions.gossip_frames.received += 1;
        // The first byte tells a record of values from one of messages.
        if frame.payload.first() == Some(&values::RECORD_KIND) {
            self.handle_value_record(id, link, &frame, time);
        } else {
            self.handle_gossip_record(id, link, &frame, time);
        }
    }

    /// Passes a record to the value engine. Like a record of messages, it counts against the peer's rate in
    /// `limit_gossip`, which only pauses reading and drops nothing.
    fn handle_value_record(&mut self, id: SessionId, link: LinkId, frame: &Frame, time: Time) {
        flow_control::limit_gossip(&mut self.cx, id, None, time.now);
        self.cx.gossip.handle_activity(link, time.now);
        let is_valid = self.cx.values.handle_record(link, frame.tenant, &frame.payload, time);
        if !is_valid {
            self.cx.sessions.count_rejection(Reason::Protocol);
            self.cx.sessions.count_useless(id, 1);
        }
        // Stored values reduce the memory that is left for sessions.
        self.update_other_memory();
    }

    /// Decodes a record, and passes it to the gossip engine, which spreads messages.
    fn handle_gossip_record(&mut self, id: SessionId, link: LinkId, frame: &Frame, time: Time) {
        // The engine stores messages, and a slice would pin the whole read buffer.
        let payload = Bytes::copy_from_slice(&frame.payload);
        let Some(record) = Record::decode(payload.clone()) else {
            self.cx.sessions.count_rejection(Reason::Protocol);
            return self.cx.sessions.count_useless(id, 1);
        };
        flow_control::limit_gossip(&mut self.cx, id, Some(&record), time.now);
        // The peer needs a second session for objects. This daemon dialed the first, so it must dial that one too.
        // `enable` makes this daemon keep a transfer session beside each gossip session from now on.
        if record == Record::DialTransfers {
            return self.transfers.enable();
        }
        if let Record::Members(infos) = record {
            self.cx.gossip.handle_activity(link, time.now);
            self.members.directory.handle_infos(&self.cx, id, infos, time.now);
            return self.handle_gossip_output(time.now);
        }
        let result = self.cx.gossip.handle_record(link, frame.tenant, record, payload, time.now, &mut self.cx.sessions);
        // Not counted as useless: an honest peer may pass on a message that is too old.
        if let Err(reason) = result {
            self.cx.sessions.count_rejection(reason);
        }
        self.handle_gossip_output(time.now);
    }

    /// Registers a session after HELLO. `daemon` is None unless the other end has introduced itself as a daemon.
    fn handle_daemon_hello(&mut self, id: SessionId, daemon: Option<DaemonHello>, time: Time) {
        let is_for_transfers = self.cx.sessions.get(id).is_some_and(|state| state.kind == SessionKind::Transfers);
        if is_for_transfers {
            let Some(daemon) = daemon else { return self.cx.sessions.close(id, None) };
            // Attaching fails, for example, if there is no gossip session with that process, or if both daemons have
            // dialed and the other transfer session is kept.
            let is_attached = self.transfers.attach_transfers(&mut self.cx, id, daemon.incarnation);
            if !is_attached {
                self.cx.sessions.close(id, None);
            }
        } else {
            // The session becomes a peer's if it matches a configured peer. The object engine then needs to know again
            // whether any peer is missing.
            self.peering.handle_peer_hello(&mut self.cx, id, daemon, time);
            self.streams.objects.set_peers(self.peering.object_peers(&self.cx));
        }
    }
}
