//! Where each frame of a session goes.

use bytes::Bytes;

use super::events::{Arrival, Output, SessionId};
use super::peer_problem::PeerProblem;
use super::request_kind::RequestKind;
use super::session_state::{ClientRecords, SessionKind, SessionState, StreamKind};
use super::{Node, admission, answers, flow_control, uploads};
use crate::control::{DaemonHello, Hello, HelloReply};
use crate::frame::{AppProto, Flags, Frame};
use crate::grant::Grant;
use crate::record::version1::Received;
use crate::record::{COUNTS_SINCE, ENVELOPES_SINCE, Record};
use crate::session::Event;
use crate::session::State;
use crate::status::{Reason, Rejection, Status};
use crate::time::{Millis, Time};
use crate::values;

impl Node {
    /// A frame arrived. `token` is the verified capability token of a START.
    pub fn handle_frame(
        &mut self,
        id: SessionId,
        frame: Frame,
        token: Option<Result<Grant, Rejection>>,
        arrival: impl Into<Arrival>,
    ) {
        let arrival = arrival.into();
        let time = arrival.time;
        let header = frame.header();
        let Some(event) = self.process_frame(id, frame, &header, time) else { return };
        // Every frame of a peer is a heartbeat, also that of a renewal. A record counts where it is handled.
        if !matches!(event, Event::Request(_))
            && let Some(peer) = self.cx.sessions.get(id).and_then(SessionState::peer)
        {
            self.cx.engine.handle_activity(peer.link, time.now);
        }
        match event {
            Event::Ignored => self.cx.sessions.count_useless(id, 1),
            Event::Ping(ping) => self.handle_ping(id, &ping, arrival),
            Event::Pong(asked_at) => self.handle_pong(id, asked_at, time.now),
            Event::Hello(frame, hello) => self.handle_hello(id, &frame, hello, arrival),
            Event::HelloAccepted(reply) => {
                self.cx.sessions.output(Output::Established(id));
                self.cx.sessions.schedule(id);
                self.handle_daemon_hello(id, reply.daemon, time);
            }
            Event::HelloRejected(rejection) => {
                if let Some(peer) = self.cx.peer_of(id) {
                    self.peering.health.note_problem(&mut self.cx, peer, PeerProblem::of_hello(&rejection));
                }
                self.cx.sessions.close(id, None);
            }
            Event::Start(start) => self.handle_start(id, &start, token, arrival),
            Event::Request(frame) => self.handle_request(id, frame, arrival),
            Event::End(frame) => {
                self.cx.sessions.count_useless(id, 1);
                self.streams.handle_end(&mut self.cx, id, &frame);
            }
            Event::Response(frame) if frame.app == AppProto::OBJECTS => self.handle_link_response(id, frame),
            Event::Response(frame) => {
                self.cx.sessions.count_useless(id, 1);
                self.peering.streams.handle_gossip_response(&mut self.cx, &mut self.peering.health, id, &frame, time);
                self.transfers.check_soon();
            }
        }
        flow_control::acknowledge(&mut self.cx, id, &header);
        flow_control::check_flood(&mut self.cx, id, time.now);
    }

    /// A frame arrived whose payload could not be decompressed, and is missing. The frame is rejected,
    /// and with it the upload that it belongs to.
    pub fn handle_corrupt_payload(&mut self, id: SessionId, frame: Frame, rejection: &Rejection, time: Time) {
        let header = frame.header();
        match self.process_frame(id, frame, &header, time) {
            Some(Event::Start(_)) => self.cx.sessions.reject(id, &header, rejection, true),
            Some(Event::Request(_)) => {
                uploads::reject_upload(&mut self.cx, id, header.corr_id);
                match self.cx.sessions.stream_kind_mut(id, header.corr_id) {
                    Some(StreamKind::Publish { .. }) => {
                        answers::reject_message(&mut self.cx, id, header.corr_id, rejection.clone())
                    }
                    Some(StreamKind::Objects | StreamKind::Values { .. }) => {
                        self.streams.reset_stream(&mut self.cx, id, header.corr_id, rejection.clone());
                    }
                    _ => self.cx.sessions.reject(id, &header, rejection, false),
                }
            }
            Some(Event::End(_)) => self.streams.handle_end(&mut self.cx, id, &header),
            Some(_) => self.cx.sessions.count_useless(id, 1),
            None => return,
        }
        flow_control::acknowledge(&mut self.cx, id, &header);
        flow_control::check_flood(&mut self.cx, id, time.now);
    }

    /// What a frame means in its session. An illegal one is rejected here.
    fn process_frame(&mut self, id: SessionId, frame: Frame, header: &Frame, time: Time) -> Option<Event> {
        let state = self.cx.sessions.open_mut(id)?;
        let was_handshake = state.protocol.state() == State::Handshake;
        match state.protocol.handle_frame(frame, time.now) {
            Ok(event) => {
                if let Some(ping) = state.protocol.poll_early_ping(time.now) {
                    self.cx.sessions.push(id, ping);
                    self.cx.sessions.schedule(id);
                }
                Some(event)
            }
            Err(rejection) => {
                // END must not close another, open stream of the same number.
                let is_new = state.protocol.stream(header.corr_id).is_none();
                self.cx.sessions.reject(id, header, &rejection, is_new && header.flags.has(Flags::START));
                if was_handshake {
                    self.cx.sessions.close_when_sent(id);
                }
                flow_control::check_flood(&mut self.cx, id, time.now);
                None
            }
        }
    }

    fn handle_hello(&mut self, id: SessionId, frame: &Frame, hello: Hello, arrival: Arrival) {
        match admission::begin_request(&mut self.cx, id, RequestKind::Hello, 0, arrival) {
            Ok(request) => {
                self.answer_hello(id, frame, hello, arrival.time);
                self.cx.sessions.end_request(id, request);
            }
            Err(rejection) => self.cx.sessions.reject_session(id, &rejection),
        }
    }

    fn answer_hello(&mut self, id: SessionId, frame: &Frame, hello: Hello, time: Time) {
        let Some(state) = self.cx.sessions.get_mut(id) else { return };
        if let Some(rejection) = state.rejection.clone() {
            self.cx.sessions.reject(id, frame, &rejection, true);
            return self.cx.sessions.close_when_sent(id);
        }
        let reply = HelloReply::new(self.cx.hello.clone(), self.cx.config.overlay.per_peer_inflight)
            .with_transports(&self.cx.config.accepted_transports());
        let response = state.protocol.answer_hello(frame, &reply);
        state.records = hello.records.map(|version| ClientRecords::new(version, &self.cx.identity));
        self.cx.sessions.push(id, response);
        self.cx.sessions.output(Output::Established(id));
        self.cx.sessions.schedule(id);
        self.handle_daemon_hello(id, hello.daemon, time);
    }

    fn handle_publish(&mut self, id: SessionId, frame: Frame, arrival: Arrival) {
        let corr_id = frame.corr_id;
        let accepted = self.publishing.accept_publish(&mut self.cx, id, frame, arrival);
        self.handle_gossip_output(arrival.time.now);
        match accepted {
            Ok(()) => answers::send_answers(&mut self.cx, id, corr_id),
            Err(rejection) => answers::reject_message(&mut self.cx, id, corr_id, rejection),
        }
    }

    /// A frame of an open stream.
    fn handle_request(&mut self, id: SessionId, frame: Frame, arrival: Arrival) {
        let stream = self.cx.sessions.get(id).and_then(|state| state.protocol.stream(frame.corr_id));
        match stream.map(|stream| &stream.kind) {
            Some(StreamKind::Publish { .. }) => self.handle_publish(id, frame, arrival),
            Some(StreamKind::Objects) => self.handle_object_request(id, frame, arrival),
            Some(StreamKind::Values { .. }) => self.handle_value_request(id, &frame, arrival),
            Some(StreamKind::GossipIn) => self.handle_gossip(id, frame, arrival.time),
            Some(StreamKind::Subscribe(_) | StreamKind::GossipOut { .. }) => {
                let rejection = Rejection::new(Status::BadRequest, "a subscription takes no requests");
                self.cx.sessions.reject(id, &frame, &rejection, false);
            }
            None => {}
        }
    }

    /// A gossip record of a peer.
    fn handle_gossip(&mut self, id: SessionId, frame: Frame, time: Time) {
        let peer = self.cx.sessions.get(id).and_then(|state| state.peer());
        let Some((link, version)) = peer.map(|peer| (peer.link, peer.records)) else { return };
        self.cx.sessions.gossip_frames.received += 1;
        if version >= COUNTS_SINCE && frame.payload.first() == Some(&values::RECORD_KIND) {
            flow_control::limit_gossip(&mut self.cx, id, None, time.now);
            self.cx.engine.handle_activity(link, time.now);
            if !self.cx.values.handle_record(link, frame.tenant, &frame.payload, time) {
                self.cx.sessions.count_rejection(Reason::Protocol);
                self.cx.sessions.count_useless(id, 1);
            }
            return self.update_other_memory();
        }
        // A copy: the engine keeps messages as they came, and a slice would keep the whole read buffer.
        let payload = Bytes::copy_from_slice(&frame.payload);
        if version < ENVELOPES_SINCE {
            // Its PRUNE has no counterpart.
            let Some(received) = Received::decode(payload, frame.tenant) else { return };
            received
                .record()
                .into_iter()
                .for_each(|record| flow_control::limit_gossip(&mut self.cx, id, Some(record), time.now));
            let result =
                self.cx.engine.handle_version1_record(link, frame.tenant, &received, time, &mut self.cx.sessions);
            return self.finish_gossip(result, time.now);
        }
        let Some(record) = Record::decode(payload.clone()) else {
            self.cx.sessions.count_rejection(Reason::Protocol);
            return self.cx.sessions.count_useless(id, 1);
        };
        if let Record::LogPage(page) = &record
            && page.frames.iter().any(|frame| !self.cx.accepts_gossip(id, frame.tenant))
        {
            return self.cx.sessions.count_rejection(Reason::Auth);
        }
        flow_control::limit_gossip(&mut self.cx, id, Some(&record), time.now);
        if record == Record::DialTransfers {
            return self.transfers.want();
        }
        let result = self.cx.engine.handle_record(link, frame.tenant, record, payload, time.now, &mut self.cx.sessions);
        self.finish_gossip(result, time.now);
    }

    fn finish_gossip(&mut self, result: Result<(), Reason>, now: Millis) {
        // Not counted as useless: an honest peer may pass on a message that is too old.
        if let Err(reason) = result {
            self.cx.sessions.count_rejection(reason);
        }
        self.handle_gossip_output(now);
    }

    /// HELLO was exchanged, and the other end may be a daemon.
    fn handle_daemon_hello(&mut self, id: SessionId, daemon: Option<DaemonHello>, time: Time) {
        if self.cx.sessions.get(id).is_none_or(|state| state.kind != SessionKind::Transfers) {
            self.peering.handle_peer_hello(&mut self.cx, id, daemon, time);
            self.streams.objects.set_peers(self.peering.object_peers(&self.cx));
        } else if !daemon.is_some_and(|daemon| self.transfers.attach_transfers(&mut self.cx, id, daemon.incarnation)) {
            self.cx.sessions.close(id, None);
        }
    }
}
