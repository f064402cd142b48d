//! Handles START, the frame that opens a stream. It carries a capability token and an operation, such as "subscribe".
//!
//! A START passes three steps, each of which can reject it:
//!
//! 1. `decode_start` checks the token and the tenant, and parses the operation.
//! 2. Admission applies the quotas for that kind of request.
//! 3. `open_stream` checks that the token permits the operation, and carries it out.
//!
//! A stream ends when its token expires, unless the other end has renewed it.

use bytes::Bytes;
use overlay_protocol::control::{Follow, LastMessage, MAX_TOPICS, TOO_OLD};
use overlay_protocol::frame::{AppProto, CHUNK_BYTES, Flags, Frame};
use overlay_protocol::grant::{Action, Grant, Principal, TOKEN_VERSION};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::message::{MessageId, PublisherId, PublisherNonce};
use overlay_protocol::record::Record;
use overlay_protocol::rejection::{Refusal, Rejection};
use overlay_protocol::status::Status;
use overlay_protocol::time::Time;
use overlay_protocol::values::ClientVersion;

use crate::admission::request_kind::RequestKind;
use crate::daemon::Daemon;
use crate::daemon::limits::admission;
use crate::daemon::model::events::{Arrival, SessionId};
use crate::daemon::model::peer_problem::{FOREIGN_TENANT, NOT_A_PEER};
use crate::daemon::model::request::{ENDS_STREAM, KEEPS_STREAM, NO_PAYLOAD, Turn};
use crate::daemon::model::start_request::StartRequest;
use crate::daemon::state::publisher::Publisher;
use crate::daemon::state::session_state::{SessionState, StreamKind, Upload};
use crate::gossip::SubscriptionKind;

/// The result of verifying a START's capability token in the session's reader. None if there was no token.
pub(super) type VerifiedToken = Option<Result<Grant, Rejection>>;

/// The outcome of an accepted START.
enum Started {
    /// The START has its answer, so the request is over.
    Answered,
    /// The engine of values or of objects will answer, and the request stays open until then. `Turn` says whether the
    /// client has more to send first.
    Pending(Turn),
}

impl Daemon {
    /// Carries out a START, or sends its rejection. A rejected gossip stream is also noted in the health of peers.
    pub(super) fn handle_start(&mut self, id: SessionId, start: &Frame, token: VerifiedToken, arrival: Arrival) {
        let steady_bytes = self.cx.sessions.steady_bytes();
        if let Err(refusal) = self.try_start(id, start, token, arrival) {
            self.peering.health.note_rejected_gossip(&mut self.cx, id, start.app, &refusal.0);
            // If a daemon that the peers file does not list has tried to gossip, report that daemon.
            self.peering.health.note_unlisted(&mut self.cx, id, start.app, arrival.time.now);
            self.cx.sessions.refuse(id, start, refusal, ENDS_STREAM);
        }
        // The value engine may have answered this START at once.
        self.carry_out_value_commands();
        if self.cx.sessions.steady_bytes() > steady_bytes {
            self.shorten_history(arrival.time.now);
        }
    }

    /// Runs the three steps. The request ends here, unless an engine has yet to answer it.
    fn try_start(
        &mut self,
        id: SessionId,
        start: &Frame,
        token: VerifiedToken,
        arrival: Arrival,
    ) -> Result<(), Refusal> {
        // An invalid START goes through admission too, so that it uses up the session's quota.
        let decoded = self.decode_start(id, start, token);
        let kind = decoded.as_ref().map_or(RequestKind::Invalid, |(operation, _)| operation.kind());
        let request = admission::begin_request(&mut self.cx, id, kind, NO_PAYLOAD, arrival)?;
        let started = match decoded {
            Ok((operation, grant)) => self.open_stream(id, start, operation, &grant, arrival.time),
            Err(rejection) => Err(rejection.into()),
        };
        match started {
            Ok(Started::Pending(turn)) => self.cx.sessions.add_pending(id, start.corr_id, request, turn),
            Ok(Started::Answered) | Err(_) => self.cx.sessions.end_request(id, request),
        }
        started.map(drop)
    }

    /// Checks the token and the tenant of a START, and only then parses its payload.
    fn decode_start(
        &self,
        id: SessionId,
        start: &Frame,
        token: VerifiedToken,
    ) -> Result<(StartRequest, Grant), Rejection> {
        let grant = token.unwrap_or(Err(Rejection::new(Status::Unauthorized, "START has no capability token")))?;
        // The trusted keys may have changed since the reader verified the token.
        self.streams.tokens.check_key(grant.expiry().signed_by)?;

        // A client that names no version has that of its token. Only messages have changed their layout since version 1,
        // and a daemon may still present such a token for gossip.
        let is_unnamed = self.cx.sessions.get(id).is_some_and(|state| state.version == ClientVersion::Unnamed);
        if is_unnamed && grant.version() < TOKEN_VERSION && start.app == AppProto::PUBSUB {
            return Err(TOO_OLD);
        }
        if !self.cx.config.overlay.tenants.contains(&start.tenant) {
            return Err(FOREIGN_TENANT);
        }
        Ok((StartRequest::decode(start)?, grant))
    }

    /// Carries out a START that was admitted, if its token allows that.
    fn open_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        operation: StartRequest,
        grant: &Grant,
        time: Time,
    ) -> Result<Started, Refusal> {
        match operation {
            StartRequest::Values(request) => {
                return self.open_value_stream(id, start, request, grant, time).map(Started::Pending);
            }
            StartRequest::Objects(purpose) => {
                return Ok(Started::Pending(self.open_object_stream(id, start, purpose, grant, time)?));
            }
            // The peer `daemon` opens a stream that carries objects between the two daemons. Unlike a client's stream
            // of objects, it awaits no result, so it is not pending.
            StartRequest::Transfer(daemon) => {
                self.open_object_stream(id, start, self.cx.peer_stream_to(daemon), grant, time)?;
            }
            StartRequest::Publish { topic, nonce, after } => {
                grant.require(Action::Publish(&TopicFilter::from(&topic)), start.tenant)?;
                let publisher = self.new_publisher(id, start.corr_id, nonce, after)?;
                let kind = StreamKind::Publish { topic, validity: grant.validity(), publisher, upload: Upload::None };
                let kind = admission::admit_stream(&self.cx, kind)?;
                self.accept_stream(id, start, kind, Bytes::new(), grant, time);
            }
            StartRequest::Subscribe(request, kind) => self.subscribe(id, start, request, kind, grant, time)?,
            StartRequest::Gossip => self.accept_gossip(id, start, grant, time)?,
            StartRequest::Renew { stream, .. } => self.renew_stream(id, start, stream, grant, time)?,
            StartRequest::Status => self.send_report(id, start, grant, |daemon| daemon.report(time.now))?,
            StartRequest::Members => self.send_report(id, start, grant, |daemon| daemon.members_report(time.now))?,
        }
        Ok(Started::Answered)
    }

    /// Answers a START with 200 and `answer`, and registers its stream. If the START has END, no frames will follow, so
    /// the answer has END too, and no stream is kept.
    fn accept_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        kind: StreamKind,
        answer: Bytes,
        grant: &Grant,
        time: Time,
    ) {
        let has_end = start.flags.has(Flags::END);
        if !has_end {
            self.cx.sessions.add_stream(id, start, kind);
            self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);
        }
        self.cx.sessions.push(id, Frame::response(start, 200, has_end, answer));
    }

    /// Accepts a peer's inbound gossip stream.
    fn accept_gossip(&mut self, id: SessionId, start: &Frame, grant: &Grant, time: Time) -> Result<(), Rejection> {
        grant.permit(Action::Gossip, start.tenant)?;
        if self.cx.sessions.get(id).and_then(SessionState::peer).is_none() {
            return Err(NOT_A_PEER);
        }
        self.accept_stream(id, start, StreamKind::GossipIn, Bytes::new(), grant, time);
        // The new stream may change whether this daemon is current, so the engines of gossip and values both review
        // their state.
        self.cx.gossip.handle_streams(time.now);
        self.cx.values.handle_gossip_news();
        // A daemon gossips only with those in its peers file, and rejects the streams of others. This peer evidently
        // lists this daemon now, so retry the outbound streams that it rejected earlier.
        self.peering.streams.retry_gossip(&mut self.cx, id);
        self.peering.health.handle_gossip_accepted(&mut self.cx, id);
        // This stream proves that the peer's token covers the tenant, so the tenant's objects may be exchanged too.
        // `transfers` opens the missing streams for that.
        self.transfers.check_soon();
        Ok(())
    }

    /// Renews the inbound stream `old`, which continues with the token and the `corr_id` of `start`.
    ///
    /// # Errors
    /// After a rejection, the old stream is unchanged.
    fn renew_stream(
        &mut self,
        id: SessionId,
        start: &Frame,
        old: u64,
        grant: &Grant,
        time: Time,
    ) -> Result<(), Refusal> {
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "a renewal must not have END").into());
        }
        let Some(state) = self.cx.sessions.get_mut(id) else { return Ok(()) };
        // The other end can renew only a stream that it has opened.
        let stream = state.protocol.stream_mut(old).filter(|stream| !stream.opened_here);
        let stream = stream.ok_or(Rejection::new(Status::NotFound, "the stream to renew is not open"))?;
        let tenant = stream.tenant;
        if (stream.app, tenant) != (start.app, start.tenant) {
            return Err(
                Rejection::new(Status::BadRequest, "a stream keeps its START's app_proto_id and tenant_id").into()
            );
        }

        // The new token must permit everything that the stream does.
        match &mut stream.kind {
            StreamKind::Publish { topic, validity, .. } => {
                grant.require(Action::Publish(&TopicFilter::from(&*topic)), tenant)?;
                *validity = grant.validity();
            }
            StreamKind::Subscribe(subscription) => {
                let topics = subscription.topics();
                for topic in topics {
                    grant.require(Action::Subscribe(topic), tenant)?;
                }
                // The index from topics to subscriptions names each stream by its `corr_id`, which changes.
                self.streams.subscriptions.topics.remove(tenant, topics, (id, old));
                self.streams.subscriptions.topics.add(tenant, topics, (id, start.corr_id));
            }
            StreamKind::GossipIn => grant.permit(Action::Gossip, tenant)?,
            // Streams of objects and values can't be renewed, and end with their token. Outbound gossip was filtered
            // out above.
            StreamKind::Objects | StreamKind::Values { .. } | StreamKind::GossipOut { .. } => {
                return Err(Rejection::new(Status::NotFound, "the stream to renew is not open").into());
            }
        }

        // Move the stream's state and its queued frames to the new `corr_id`.
        let Some(state) = self.cx.sessions.get_mut(id) else { return Ok(()) };
        state.protocol.move_stream(old, start.corr_id);
        self.cx.sessions.relabel(id, old, start.corr_id);
        self.streams.tokens.remove(id, old);
        self.streams.tokens.insert(id, start.corr_id, grant.expiry(), time);

        self.cx.sessions.push(id, Frame::response(start, 200, KEEPS_STREAM, Bytes::new()));
        self.cx.sessions.push(id, Frame { corr_id: old, ..Frame::response(start, 200, ENDS_STREAM, Bytes::new()) });
        Ok(())
    }

    /// Creates the publisher of a new stream.
    ///
    /// A publisher numbers its messages, so that they stay in order. With a nonce, the publisher's id derives from the
    /// client's identity and that nonce, so the id is the same on the client's next stream. `after` then names the
    /// message that the next one follows. Without a nonce, the id is unique to this stream.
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
                // The incarnation identifies this daemon process, and the two ids identify the stream within it.
                let stream = u128::from(id.0) << 64 | u128::from(corr_id);
                PublisherId::new(&String::from(self.cx.hello.incarnation), PublisherNonce(stream))
            }
        };
        Ok(Publisher::new(publisher, after))
    }

    /// Validates and opens a subscription. If it begins in the past, it catches up from the log of messages.
    fn subscribe(
        &mut self,
        id: SessionId,
        start: &Frame,
        request: Follow,
        kind: SubscriptionKind,
        grant: &Grant,
        time: Time,
    ) -> Result<(), Refusal> {
        let now = time.now;
        let topics = &request.topics;
        if start.flags.has(Flags::END) {
            return Err(Rejection::new(Status::BadRequest, "a subscription's START must not have END").into());
        }
        if topics.is_empty() || topics.len() > MAX_TOPICS {
            return Err(Rejection::new(Status::BadRequest, "a subscription has 1 to 64 topics").into());
        }
        for topic in topics {
            grant.require(Action::Subscribe(topic), start.tenant)?;
        }

        let (cursor, progress) = self.cx.gossip.subscribe(start.tenant, request, kind, now).ok_or(FOREIGN_TENANT)?;
        let answer = match kind {
            SubscriptionKind::Resumable => Record::Progress(progress).encode(),
            SubscriptionKind::Plain => Bytes::new(),
        };
        let kind = admission::admit_stream(&self.cx, StreamKind::Subscribe(cursor))?;
        if let StreamKind::Subscribe(subscription) = &kind {
            self.streams.subscriptions.topics.add(start.tenant, subscription.topics(), (id, start.corr_id));
            // New messages are pushed to a subscription. Earlier messages, notices of missed messages and its position
            // are not: a session gets those by catching up, which `add_behind` schedules.
            if subscription.needs_reading() {
                self.streams.subscriptions.add_behind(id, now);
            }
        }
        self.accept_stream(id, start, kind, answer, grant, time);
        Ok(())
    }

    /// Answers an administrator with a report, split into frames of at most [`CHUNK_BYTES`]. The last frame has END.
    fn send_report(
        &mut self,
        id: SessionId,
        start: &Frame,
        grant: &Grant,
        build: impl FnOnce(&Self) -> Bytes,
    ) -> Result<(), Rejection> {
        grant.permit(Action::Admin, start.tenant)?;
        if self.cx.sessions.get(id).is_none_or(|state| state.principal != Principal::Local) {
            return Err(Rejection::new(Status::Forbidden, "only on the Unix socket"));
        }
        let mut report = build(self);
        while !report.is_empty() {
            let part = report.split_to(report.len().min(CHUNK_BYTES));
            self.cx.sessions.push(id, Frame::response(start, 200, report.is_empty(), part));
        }
        Ok(())
    }
}
