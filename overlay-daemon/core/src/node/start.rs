//! What a START opens, or renews with another token.

use bytes::Bytes;

use super::events::SessionId;
use super::object_queue::stream_id;
use super::peer_problem::{FOREIGN_TENANT, NOT_A_PEER};
use super::publisher::Publisher;
use super::session_state::{ClientRecords, SessionKind, StreamKind, Upload};
use super::{Node, admission, answers};
use crate::control::{Follow, LastMessage, LaterOperation, MAX_TOPICS, Operation, parse_start};
use crate::frame::{AppProto, CHUNK_BYTES, Flags, Frame};
use crate::gossip::SubscriptionKind;
use crate::grant::{Action, Grant, Principal};
use crate::identity::TopicFilter;
use crate::message::{MessageId, PublisherId, PublisherNonce};
use crate::record::{Progress, Record};
use crate::routine::STOPPING;
use crate::status::{Rejection, Status};
use crate::time::{Millis, Time};
use crate::transfer::{Event, Purpose};

/// A START's capability token, as its session's reader verified it.
pub(super) type VerifiedToken = Option<Result<Grant, Rejection>>;

const NO_SUCH_OPERATION: Rejection = Rejection::new(Status::BadRequest, "this app_proto_id has no such operation");
/// Clients recognise a daemon that is too old for them by the beginning of this text.
const NO_OPERATION: Rejection = Rejection::new(
    Status::BadRequest,
    "the START's payload is not an operation within the limits: 16 KiB, 256 members, and 64 topics of a subscription",
);

impl Node {
    /// The right that an operation needs, and what the engine is to do. None if it is not about objects.
    pub(super) fn object_request(&self, operation: Operation) -> Option<(Action<'static>, Purpose)> {
        Some(match operation {
            Operation::Put(put) => (Action::Put, Purpose::Put(put)),
            Operation::Remove { name } => (Action::Put, Purpose::Remove(name)),
            Operation::Get { name } => (Action::Get, Purpose::Get(name)),
            Operation::Has { name } => (Action::Get, Purpose::Has(name)),
            Operation::Transfer { incarnation } => (Action::Gossip, self.cx.link_to(incarnation)),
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
        // The content of a large value is an object, and the rights for the value are enough for it.
        let is_for_value = || match &purpose {
            Purpose::Get(name) | Purpose::Has(name) => self.cx.values.shows_object(*name, grant, start.tenant),
            Purpose::Put(_) | Purpose::Upload(_) | Purpose::Extend(..) | Purpose::Claim(_) | Purpose::Capacity => {
                grant.permit(Action::WriteLarge, start.tenant).is_ok()
            }
            Purpose::Remove(_) | Purpose::List | Purpose::Link { .. } => false,
        };
        grant.permit(action, start.tenant).or_else(|rejection| if is_for_value() { Ok(()) } else { Err(rejection) })?;
        let kind = admission::admit_stream(&self.cx, StreamKind::Objects)?;
        match purpose {
            Purpose::Link { daemon, .. } => self.transfers.accept_link(&mut self.cx, id, daemon, start.tenant)?,
            Purpose::Put(_) | Purpose::Upload(_) => admission::admit_write(&self.cx, 0)?,
            _ => {}
        }
        self.cx.sessions.add_stream(id, start, kind);
        self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);
        self.cx.sessions.push_last(id, Frame::response(start, 200, false, Bytes::new()));
        self.streams.objects.push(Event::Opened(stream_id(id, start.corr_id), start.tenant, purpose));
        self.transfers.want();
        Ok(())
    }

    /// Renews the stream `old` of another side with the token of `start`.
    ///
    /// # Errors
    /// The stream stays as it is.
    pub(super) fn renew_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        old: u64,
        grant: &Grant,
        time: Time,
    ) -> Result<(), Rejection> {
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "a renewal must not have END"));
        }
        if self.cx.is_draining && start.app != AppProto::GOSSIP {
            return Err(STOPPING); // the stream is about to end under its old number
        }
        let Some(state) = self.cx.sessions.get_mut(id) else { return Ok(()) };
        let stream = state.protocol.stream_mut(old).filter(|stream| !stream.opened_here);
        let stream = stream.ok_or(Rejection::new(Status::NotFound, "the stream to renew is not open"))?;
        let tenant = stream.tenant;
        if (stream.app, tenant) != (start.app, start.tenant) {
            return Err(Rejection::new(Status::BadRequest, "a stream keeps its START's app_proto_id and tenant_id"));
        }
        match &mut stream.kind {
            StreamKind::Publish { topic, validity, .. } => {
                grant.permit(Action::Publish(&TopicFilter::from(&*topic)), tenant)?;
                *validity = grant.validity();
            }
            StreamKind::Subscribe(subscription) => {
                let topics = subscription.topics();
                topics.iter().try_for_each(|topic| grant.permit(Action::Subscribe(topic), tenant))?;
                self.streams.subscriptions.topics.remove(tenant, topics, (id, old));
                self.streams.subscriptions.topics.add(tenant, topics, (id, start.corr_id));
            }
            StreamKind::GossipIn => grant.permit(Action::Gossip, tenant)?,
            StreamKind::Objects | StreamKind::Values { .. } | StreamKind::GossipOut { .. } => {
                return Err(Rejection::new(Status::NotFound, "the stream to renew is not open"));
            }
        }
        answers::answer_version1(&mut self.cx, id, old);
        let Some(state) = self.cx.sessions.get_mut(id) else { return Ok(()) };
        state.protocol.move_stream(old, start.corr_id);
        self.cx.sessions.relabel(id, old, start.corr_id);
        self.streams.tokens.remove(id, old);
        self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);
        self.cx.sessions.push(id, Frame::response(start, 200, false, Bytes::new()));
        self.cx.sessions.push(id, Frame { corr_id: old, ..Frame::response(start, 200, true, Bytes::new()) });
        Ok(())
    }

    pub(super) fn handle_start(&mut self, id: SessionId, start: &Frame, token: VerifiedToken, time: Time) {
        let expiry = token.as_ref().and_then(|token| token.as_ref().ok()).map(Grant::expiry);
        let mut answer = Bytes::new();
        match self.open_stream(id, start, token, &mut answer, time) {
            Ok(Some(kind)) => {
                let ended = start.flags.has(Flags::END);
                let is_gossip = matches!(kind, StreamKind::GossipIn);
                if let Some(expiry) = expiry.filter(|_| !ended) {
                    self.cx.sessions.add_stream(id, start, kind);
                    self.streams.tokens.insert(id, start.corr_id, expiry, time);
                }
                self.cx.sessions.push(id, Frame::response(start, 200, ended, answer));
                if is_gossip {
                    self.cx.engine.handle_streams(time.now);
                    self.cx.values.handle_gossip_news();
                    self.peering.streams.retry_gossip(&mut self.cx, id); // a peer that had not known this daemon does now
                    self.peering.health.handle_gossip_accepted(&mut self.cx, id);
                    self.transfers.check_soon();
                }
            }
            Ok(None) => {} // answered already
            Err(rejection) => {
                self.peering.health.note_rejected_gossip(&mut self.cx, id, start.app, &rejection);
                self.peering.health.note_unlisted(&mut self.cx, id, start.app, time.now);
                self.cx.sessions.reject(id, start, &rejection, true);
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
        self.cx.sessions.admit_for_session(id, time.now)?;
        let grant = token.unwrap_or(Err(Rejection::new(Status::Unauthorized, "START has no capability token")))?;
        self.streams.tokens.check_key(grant.expiry().signed_by)?;
        if let Some(state) = self.cx.sessions.get_mut(id) {
            state.records.get_or_insert_with(|| ClientRecords::new(grant.version(), &self.cx.identity));
        }
        if !self.cx.config.overlay.tenants.contains(&start.tenant) {
            return Err(FOREIGN_TENANT);
        }
        // Clients that use up the daemon's quota must not cut it off from its peers.
        let is_peer = self.cx.sessions.get(id).is_some_and(|state| matches!(state.kind, SessionKind::Peer(_)));
        if !(is_peer && start.app == AppProto::GOSSIP) {
            self.cx.sessions.admit_for_daemon(id, 1, time.now)?;
        }
        if start.app == AppProto::VALUES {
            return self.open_value_stream(id, start, &grant, time).map(|()| None);
        }
        let Some(operation) = parse_start(&start.payload) else {
            let (action, purpose) = match parse_start(&start.payload).ok_or(NO_OPERATION)? {
                LaterOperation::Follow(request) => {
                    let (kind, progress) =
                        self.subscribe(id, start, request, SubscriptionKind::Follower, &grant, time.now)?;
                    *answer = Record::Progress(progress).encode();
                    return Ok(Some(kind));
                }
                _ if start.app != AppProto::OBJECTS => return Err(NO_SUCH_OPERATION),
                LaterOperation::Extend { name, ttl_ms } => (Action::Put, Purpose::Extend(name, ttl_ms)),
                LaterOperation::Upload(put) => (Action::Put, Purpose::Upload(put)),
                LaterOperation::Claim { name } => (Action::Put, Purpose::Claim(name)),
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
                admission::admit_write(&self.cx, 0)?;
                let publisher = self.new_publisher(id, start.corr_id, nonce, after)?;
                let kind = StreamKind::Publish { topic, validity: grant.validity(), publisher, upload: Upload::None };
                admission::admit_stream(&self.cx, kind).map(Some)
            }
            (AppProto::PUBSUB, Operation::Subscribe { topics, since_ms, after }) => {
                let request = Follow { topics, counts: None, since_ms, after };
                self.subscribe(id, start, request, SubscriptionKind::Plain, &grant, time.now)
                    .map(|(kind, _)| Some(kind))
            }
            (AppProto::GOSSIP, Operation::Gossip {}) => {
                grant.permit(Action::Gossip, start.tenant)?;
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
        let publisher = match (nonce, self.cx.sessions.get(id)) {
            (Some(nonce), Some(state)) => PublisherId::new(&state.principal.to_string(), nonce),
            (None, _) | (_, None) => {
                let stream = u128::from(id.0) << 64 | u128::from(corr_id);
                PublisherId::new(&String::from(self.cx.hello.incarnation), PublisherNonce(stream))
            }
        };
        Ok(Publisher::new(publisher, after))
    }

    /// `follows` says whether the subscription gets counted positions.
    fn subscribe(
        &mut self,
        id: SessionId,
        start: &Frame,
        request: Follow,
        kind: SubscriptionKind,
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
        if self.cx.is_draining {
            return Err(STOPPING);
        }
        let (cursor, progress) = self.cx.engine.subscribe(start.tenant, request, kind, now).ok_or(FOREIGN_TENANT)?;
        let kind = admission::admit_stream(&self.cx, StreamKind::Subscribe(cursor))?;
        if let StreamKind::Subscribe(subscription) = &kind {
            self.streams.subscriptions.topics.add(start.tenant, subscription.topics(), (id, start.corr_id));
            if subscription.needs_reading() {
                self.streams.subscriptions.add_behind(id, now);
            }
        }
        Ok((kind, progress))
    }

    /// Answers with the report of sessions, in frames like any large payload.
    fn send_report(&mut self, id: SessionId, start: &Frame, time: Time) -> Result<Option<StreamKind>, Rejection> {
        if self.cx.sessions.get(id).is_none_or(|state| state.principal != Principal::Local) {
            return Err(Rejection::new(Status::Forbidden, "only on the Unix socket"));
        }
        let mut report = self.report(time.now);
        while !report.is_empty() {
            let part = report.split_to(report.len().min(CHUNK_BYTES));
            self.cx.sessions.push(id, Frame::response(start, 200, report.is_empty(), part));
        }
        Ok(None)
    }
}
