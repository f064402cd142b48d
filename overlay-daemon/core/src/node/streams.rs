//! What a START opens, where later frames of its stream go, and how a stream ends.

use bytes::Bytes;

use super::peer_health::{FOREIGN_TENANT, NOT_A_PEER};
use super::publisher::Publisher;
use super::session_state::{ClientRecords, Upload};
use super::{Node, SessionId, SessionKind, StreamKind};
use crate::control::{Follow, LastMessage, LaterOperation, MAX_TOPICS, Operation, parse};
use crate::frame::{AppProto, CHUNK_BYTES, Flags, Frame};
use crate::grant::{Action, Grant, Principal};
use crate::identity::{TenantId, TopicFilter};
use crate::message::{MessageId, PublisherId, PublisherNonce};
use crate::record::version1::Received;
use crate::record::{ENVELOPES_SINCE, Progress, Record};
use crate::session::Stream;
use crate::status::{Reason, Rejection, Status};
use crate::time::{Millis, Time};
use crate::transfer::Purpose;

/// A START's capability token, as its session's reader verified it.
pub(super) type VerifiedToken = Option<Result<Grant, Rejection>>;

const NO_SUCH_OPERATION: Rejection = Rejection::new(Status::BadRequest, "this app_proto_id has no such operation");
const NO_OPERATION: Rejection = Rejection::new(
    Status::BadRequest,
    "the START's payload is not an operation within the limits: 16 KiB, 256 members, and 64 topics of a subscription",
);

impl Node {
    pub(super) fn handle_start(&mut self, id: SessionId, start: &Frame, token: VerifiedToken, time: Time) {
        let expiry = token.as_ref().and_then(|token| token.as_ref().ok()).map(Grant::expiry);
        let mut answer = Bytes::new();
        match self.open_stream(id, start, token, &mut answer, time) {
            Ok(Some(kind)) => {
                let (ended, is_gossip) = (start.flags.has(Flags::END), matches!(kind, StreamKind::GossipIn));
                if let Some(expiry) = expiry.filter(|_| !ended) {
                    self.sessions.add_stream(id, start, kind);
                    self.tokens.insert(id, start.corr_id, expiry, time);
                }
                self.sessions.push(id, Frame::response(start, 200, ended, answer));
                if is_gossip {
                    self.engine.handle_streams(time.now);
                    self.retry_gossip(id); // a peer that had not known this daemon does now
                    self.handle_gossip_accepted(id);
                }
            }
            Ok(None) => {} // answered already
            Err(rejection) => {
                self.note_rejected_gossip(id, start.app, &rejection);
                self.sessions.reject(id, start, &rejection, true);
            }
        }
    }

    /// Decides on a START. Checks the session's quota, then the token, then the daemon's quota: a client
    /// without a valid token uses up only its own quota. A rejected START counts as several useless
    /// frames, since its signature was verified before (F6). `answer` becomes the payload of the 200.
    fn open_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        token: VerifiedToken,
        answer: &mut Bytes,
        time: Time,
    ) -> Result<Option<StreamKind>, Rejection> {
        self.sessions.admit_for_session(id, time.now)?;
        let grant = token.unwrap_or(Err(Rejection::new(Status::Unauthorized, "START has no capability token")))?;
        self.tokens.check_key(grant.expiry().signed_by)?;
        if let Some(state) = self.sessions.get_mut(id) {
            state.records.get_or_insert_with(|| ClientRecords::new(grant.version(), self.peering.identity()));
        }
        if !self.config.overlay.tenants.contains(&start.tenant) {
            return Err(FOREIGN_TENANT);
        }
        self.sessions.admit_for_daemon(id, 1, time.now)?;
        let Some(operation) = parse(&start.payload) else {
            let (action, purpose) = match parse(&start.payload).ok_or(NO_OPERATION)? {
                LaterOperation::Follow(request) => {
                    let (kind, progress) = self.subscribe(id, start, (request, true), &grant, time.now)?;
                    *answer = Record::Progress(progress).encode();
                    return Ok(Some(kind));
                }
                _ if start.app != AppProto::OBJECTS => return Err(NO_SUCH_OPERATION),
                LaterOperation::Extend { name, ttl_ms } => (Action::Put, Purpose::Extend(name, ttl_ms)),
                LaterOperation::Capacity {} => (Action::Put, Purpose::Capacity),
                LaterOperation::List {} => {
                    grant.permit(Action::Admin, start.tenant)?;
                    (Action::Get, Purpose::List) // a name is all that it takes to read an object
                }
            };
            return self.open_object_stream(id, start, (action, purpose), &grant, time).map(|()| None);
        };
        match (start.app, operation) {
            (AppProto::PUBSUB, Operation::Publish { topic, nonce, after }) => {
                grant.permit(Action::Publish(&TopicFilter::from(&topic)), start.tenant)?;
                self.admit_write(0)?;
                let publisher = self.new_publisher(id, start.corr_id, nonce, after)?;
                let kind = StreamKind::Publish { topic, validity: grant.validity(), publisher, upload: Upload::None };
                self.admit_stream(kind).map(Some)
            }
            (AppProto::PUBSUB, Operation::Subscribe { topics, since_ms, after }) => {
                let request = Follow { topics, counts: None, since_ms, after };
                self.subscribe(id, start, (request, false), &grant, time.now).map(|(kind, _)| Some(kind))
            }
            (AppProto::GOSSIP, Operation::Gossip {}) => {
                grant.permit(Action::Gossip, start.tenant)?;
                let is_peer = self.sessions.get(id).is_some_and(|state| matches!(state.kind, SessionKind::Peer(_)));
                if is_peer { Ok(Some(StreamKind::GossipIn)) } else { Err(NOT_A_PEER) }
            }
            (AppProto::OBJECTS, operation) => {
                let request = self.object_request(operation).ok_or(NO_SUCH_OPERATION)?;
                self.open_object_stream(id, start, request, &grant, time).map(|()| None)
            }
            (_, Operation::Renew { stream }) => self.renew_stream(id, start, stream, &grant, time).map(|()| None),
            (AppProto::ADMIN, Operation::Sessions {}) => {
                grant.permit(Action::Admin, start.tenant)?;
                self.send_report(id, start, time)
            }
            (_, _) => Err(NO_SUCH_OPERATION),
        }
    }

    /// The publisher of a new stream: the client that has the nonce, or the stream itself.
    fn new_publisher(
        &self,
        id: SessionId,
        corr_id: u64,
        nonce: Option<PublisherNonce>,
        after: Option<LastMessage>,
    ) -> Result<Publisher, Rejection> {
        if after.is_some_and(|last| nonce.is_none() || last.number == 0 || last.id == MessageId::NONE) {
            return Err(Rejection::new(Status::BadRequest, "after needs a nonce, and the number and id of a message"));
        }
        let publisher = match (nonce, self.sessions.get(id)) {
            (Some(nonce), Some(state)) => PublisherId::new(&state.principal.to_string(), nonce),
            (None, _) | (_, None) => {
                let stream = u128::from(id.0) << 64 | u128::from(corr_id);
                PublisherId::new(&String::from(self.peering.hello().incarnation), PublisherNonce(stream))
            }
        };
        Ok(Publisher::new(publisher, after))
    }

    /// `follows` says whether the subscription gets counted positions.
    fn subscribe(
        &mut self,
        id: SessionId,
        start: &Frame,
        (request, follows): (Follow, bool),
        grant: &Grant,
        now: Millis,
    ) -> Result<(StreamKind, Progress), Rejection> {
        let topics = &request.topics;
        if start.app != AppProto::PUBSUB {
            return Err(NO_SUCH_OPERATION);
        }
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "a subscription's START must not have END"));
        }
        if topics.is_empty() || topics.len() > MAX_TOPICS {
            return Err(Rejection::new(Status::BadRequest, "a subscription has 1 to 64 topics"));
        }
        topics.iter().try_for_each(|topic| grant.permit(Action::Subscribe(topic), start.tenant))?;
        if self.load.draining {
            return Err(super::admission::STOPPING);
        }
        let (cursor, progress) = self.engine.subscribe(start.tenant, request, follows, now).ok_or(FOREIGN_TENANT)?;
        let kind = self.admit_stream(StreamKind::Subscribe(cursor))?;
        if let StreamKind::Subscribe(subscription) = &kind {
            self.subscriptions.topics.add(start.tenant, subscription.topics(), (id, start.corr_id));
            if subscription.needs_reading() {
                self.subscriptions.add_behind(id, now);
            }
        }
        Ok((kind, progress))
    }

    /// Answers with the report of sessions, in frames like any large payload.
    fn send_report(&mut self, id: SessionId, start: &Frame, time: Time) -> Result<Option<StreamKind>, Rejection> {
        if self.sessions.get(id).is_none_or(|state| state.principal != Principal::Local) {
            return Err(Rejection::new(Status::Forbidden, "only on the Unix socket"));
        }
        let mut report = self.report(time.now);
        while !report.is_empty() {
            let part = report.split_to(report.len().min(CHUNK_BYTES));
            self.sessions.push(id, Frame::response(start, 200, report.is_empty(), part));
        }
        Ok(None)
    }

    /// A frame of an open stream.
    pub(super) fn handle_request(&mut self, id: SessionId, frame: Frame, time: Time) {
        let stream = self.sessions.get(id).and_then(|state| state.protocol.stream(frame.corr_id));
        match stream.map(|stream| &stream.kind) {
            Some(StreamKind::Publish { .. }) => self.handle_publish(id, frame, time),
            Some(StreamKind::Objects) => self.handle_object_record(id, frame),
            Some(StreamKind::GossipIn) => self.handle_gossip(id, frame, time),
            Some(StreamKind::Subscribe(_) | StreamKind::GossipOut { .. }) => {
                let rejection = Rejection::new(Status::BadRequest, "a subscription takes no requests");
                self.sessions.reject(id, &frame, &rejection, false);
            }
            None => {}
        }
    }

    /// A gossip record of a peer.
    fn handle_gossip(&mut self, id: SessionId, frame: Frame, time: Time) {
        let peer = self.sessions.get(id).and_then(|state| state.peer());
        let Some((link, version)) = peer.map(|peer| (peer.link, peer.records)) else { return };
        // A copy: the engine keeps messages as they came, and a slice would keep the whole read buffer.
        let payload = Bytes::copy_from_slice(&frame.payload);
        if version < ENVELOPES_SINCE {
            // Its PRUNE has no counterpart.
            let Some(received) = Received::decode(payload, frame.tenant) else { return };
            received.record().into_iter().for_each(|record| self.limit_gossip(id, record, time.now));
            let result = self.engine.handle_version1_record(link, frame.tenant, &received, time, &mut self.sessions);
            return self.finish_gossip(result, time.now);
        }
        let Some(record) = Record::decode(payload.clone()) else {
            self.sessions.count_rejection(Reason::Protocol);
            return self.sessions.count_useless(id, 1);
        };
        if let Record::LogPage(page) = &record
            && page.frames.iter().any(|frame| !self.accepts_gossip(id, frame.tenant))
        {
            return self.sessions.count_rejection(Reason::Auth);
        }
        self.limit_gossip(id, &record, time.now);
        if record == Record::DialTransfers {
            return self.transfers.want();
        }
        let result = self.engine.handle_record(link, frame.tenant, (record, payload), time.now, &mut self.sessions);
        self.finish_gossip(result, time.now);
    }

    fn finish_gossip(&mut self, result: Result<(), Reason>, now: Millis) {
        // Not counted as useless: an honest peer may pass on a message that is too old.
        if let Err(reason) = result {
            self.sessions.count_rejection(reason);
        }
        self.handle_gossip_output(now);
    }

    /// Whether a peer's token was accepted for this tenant.
    pub(super) fn accepts_gossip(&self, id: SessionId, tenant: TenantId) -> bool {
        let accepts =
            |stream: &Stream<StreamKind>| stream.tenant == tenant && matches!(stream.kind, StreamKind::GossipIn);
        self.sessions.get(id).is_some_and(|state| state.protocol.streams().any(|(_, stream)| accepts(stream)))
    }
}
