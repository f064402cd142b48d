//! The frames of each kind of request: a read, the request for a version, and a write.
//!
//! An [`Exchange`] describes one attempt at one daemon, and `request` repeats it. `overlay-protocol` encodes the frames and
//! interprets the answers.

use std::time::Duration;

use bytes::Bytes;
use overlay_protocol::client::values::{self, Drafts, View, Write, WriteId};
use overlay_protocol::control::{json, parse};
use overlay_protocol::counts::Cause;
use overlay_protocol::frame::{Flags, Frame};
use overlay_protocol::identity::{Incarnation, Topic, TopicFilter};
use overlay_protocol::status::{ErrorBody, ErrorReason};
use overlay_protocol::time::Time;
use overlay_protocol::values::{Entry, Request, Scope, Update, Version, WriteError};
use tokio::time::{Instant, timeout};

use super::error::{MALFORMED, ValueError};
use super::handle::Values;
use super::request::{self, Exchange};
use super::request_stream::{RequestSession, RequestStream};
use super::set::ValueSet;
use crate::error::{SessionError, check_status};
use crate::timeouts;

impl Values {
    /// Reads a key at a daemon. The timeout counts from `began`.
    pub(super) async fn request_read(&self, key: &Topic, began: Instant) -> Result<Update, ValueError> {
        let exchange = ReadExchange { key, next_timeout: timeouts::FIRST_READ, has_tried_other_daemon: false };
        request::send(self, exchange, began).await
    }

    /// Asks a daemon for the version of a replace.
    pub(super) async fn request_version(&self, prefix: &TopicFilter) -> Result<Version, ValueError> {
        request::send(self, VersionExchange { prefix }, Instant::now()).await
    }

    /// Asks a daemon for the version of a later write of one key.
    pub(super) async fn request_key_version(&self, key: &Topic) -> Result<Version, ValueError> {
        let mut set = ValueSet::default();
        set.insert(key, "", &[])?;
        let offer = self.request_offer(set.drafts()).await?;
        let version = self.with_view(|view, time| values::handle_begun(&key.into(), &offer, view, time));
        Ok(version.ok_or(MALFORMED)?)
    }

    /// Lets a daemon check drafts without storing them. Returns its offer of a clock.
    pub(super) async fn request_offer(&self, drafts: &Drafts) -> Result<Bytes, ValueError> {
        request::send(self, OfferExchange { drafts }, Instant::now()).await
    }

    /// Sends a write, and waits until two daemons have all of it. Returns its first entry as the mesh has stored it.
    pub(super) async fn request_write(&self, write: Write<&Drafts>) -> Result<Option<Entry>, ValueError> {
        request::send(self, WriteExchange { write, may_repeat: true }, Instant::now()).await
    }

    pub(super) fn with_view<T>(&self, work: impl FnOnce(&mut View, Time) -> T) -> T {
        self.views.with_view(self.tenant, work)
    }

    async fn open_stream<'a>(
        &self,
        session: &'a mut RequestSession,
        request: &Request,
    ) -> Result<RequestStream<'a>, ValueError> {
        let token = self.token.read().map_err(|error| ValueError::Invalid(error.to_string()))?;
        Ok(session.start(self.tenant, token, json(request)).await?)
    }

    /// Sends a request that has a single answer, and returns the payload of that answer.
    async fn ask(&self, session: &mut RequestSession, request: &Request, limit: Duration) -> Result<Bytes, ValueError> {
        let mut stream = self.open_stream(session, request).await?;
        let answer = stream.next_answer("a request", limit, self.timeout).await?;
        Ok(answer.payload)
    }
}

struct ReadExchange<'a> {
    key: &'a Topic,
    /// How long the next attempt waits for its answer. This doubles with each attempt.
    next_timeout: Duration,
    /// A read leaves an isolated daemon only once, since all daemons may be isolated.
    has_tried_other_daemon: bool,
}

impl Exchange for ReadExchange<'_> {
    type Answer = Update;

    async fn run(&mut self, values: &Values, session: &mut RequestSession) -> Result<Update, ValueError> {
        let limit = self.next_timeout;
        self.next_timeout *= 2;
        let request = Request::Read { key: self.key.clone() };
        let payload = values.ask(session, &request, limit).await?;
        let update = Update::decode(&payload).ok_or(MALFORMED)?;
        if self.has_tried_other_daemon || !is_from_isolated_daemon(&update) {
            return Ok(update);
        }

        // Another daemon may be current. If none answers, the isolated daemon's answer is still better than an error.
        self.has_tried_other_daemon = true;
        let Some(mut other) = connect_to_another(values, session.daemon(), limit).await else { return Ok(update) };
        let Ok(payload) = values.ask(&mut other, &request, limit).await else { return Ok(update) };
        *session = other;
        Ok(Update::decode(&payload).ok_or(MALFORMED)?)
    }
}

fn is_from_isolated_daemon(update: &Update) -> bool {
    let doubt = update.standing.as_ref().and_then(|standing| standing.doubt);
    doubt.is_some_and(|doubt| doubt.cause == Cause::Isolated)
}

async fn connect_to_another(values: &Values, daemon: Option<Incarnation>, limit: Duration) -> Option<RequestSession> {
    timeout(limit, values.connector.connect_to_another(daemon)).await.ok()?.map(RequestSession::from)
}

struct VersionExchange<'a> {
    prefix: &'a TopicFilter,
}

impl Exchange for VersionExchange<'_> {
    type Answer = Version;

    async fn run(&mut self, values: &Values, session: &mut RequestSession) -> Result<Version, ValueError> {
        let request = values.with_view(|view, time| values::begin(self.prefix, view, time));
        let payload = values.ask(session, &request, timeouts::SILENCE).await?;
        let version = values.with_view(|view, time| values::handle_begun(self.prefix, &payload, view, time));
        Ok(version.ok_or(MALFORMED)?)
    }
}

/// Begins a write, takes the daemon's offer of a clock, and closes the stream. The daemon stores nothing.
struct OfferExchange<'a> {
    drafts: &'a Drafts,
}

impl Exchange for OfferExchange<'_> {
    type Answer = Bytes;

    async fn run(&mut self, values: &Values, session: &mut RequestSession) -> Result<Bytes, ValueError> {
        // The first commit of an idempotent write only asks for a clock.
        let mut write = Write::new(WriteId::Idempotent(fastrand::u64(..)), Scope::Keys, self.drafts, None);
        let request = write.start();
        let mut stream = values.open_stream(session, &request).await?;
        let question = values.with_view(|view, time| write.commit(view, time));
        for frame in write.batches().chain([question]) {
            stream.send(frame).await?;
        }
        let offer = stream.next_write_answer().await?;
        stream.close().await?;
        Ok(offer.payload)
    }
}

struct WriteExchange<'a> {
    write: Write<&'a Drafts>,
    may_repeat: bool,
}

/// Why an attempt to write has failed.
enum WriteFailure {
    /// The daemon has rejected the attempt, which has therefore had no effect.
    Rejected(SessionError),
    /// The session has failed, or no peer has confirmed the write. The daemon may have stored it.
    Inconclusive(SessionError),
    /// The write's state machine says that it can't go on.
    Final(WriteError),
}

/// Fails if `answer` is a rejection.
fn check_write_status(answer: &Frame) -> Result<(), WriteFailure> {
    let Err(error) = check_status(answer) else { return Ok(()) };
    match parse::<ErrorBody>(&answer.payload).map(|body| body.reason()) {
        Some(ErrorReason::UnconfirmedWrite) => Err(WriteFailure::Inconclusive(error)),
        _ => Err(WriteFailure::Rejected(error)),
    }
}

impl From<SessionError> for WriteFailure {
    fn from(error: SessionError) -> Self {
        match &error {
            SessionError::Rejected(_) => Self::Rejected(error),
            _ => Self::Inconclusive(error),
        }
    }
}

impl From<WriteError> for WriteFailure {
    fn from(error: WriteError) -> Self {
        Self::Final(error)
    }
}

impl Exchange for WriteExchange<'_> {
    type Answer = Option<Entry>;

    async fn run(&mut self, values: &Values, session: &mut RequestSession) -> Result<Option<Entry>, ValueError> {
        let request = self.write.start();
        let mut stream = values.open_stream(session, &request).await?;
        match self.send_and_commit(values, &mut stream).await {
            Ok(first_entry) => Ok(first_entry),
            // The version was taken beforehand, and no attempt has had an effect.
            Err(WriteFailure::Final(WriteError::TooOld)) if !self.write.is_unconfirmed() => {
                stream.close().await?;
                Err(ValueError::Outdated("tombstones were purged since this version was taken".to_owned()))
            }
            Err(failure) => Err(self.note_failure(failure)),
        }
    }

    fn may_repeat(&self) -> bool {
        self.may_repeat
    }
}

impl WriteExchange<'_> {
    async fn send_and_commit(
        &mut self,
        values: &Values,
        stream: &mut RequestStream<'_>,
    ) -> Result<Option<Entry>, WriteFailure> {
        for batch in self.write.batches() {
            stream.send(batch).await?;
        }
        let commit = values.with_view(|view, time| self.write.commit(view, time));
        stream.send(commit).await?;

        loop {
            let answer = stream.next_write_frame().await?;
            check_write_status(&answer)?;
            if answer.flags.has(Flags::END) {
                let accepted = values.with_view(|view, time| self.write.handle_accepted(&answer.payload, view, time));
                return Ok(accepted?);
            }
            // The daemon offers another version, with which the write is then committed again.
            let commit = values.with_view(|view, time| self.write.handle_offer(&answer.payload, view, time))?;
            stream.send(commit).await?;
        }
    }

    /// Notes whether the write may be repeated, and returns the error of this attempt.
    fn note_failure(&mut self, failure: WriteFailure) -> ValueError {
        match failure {
            WriteFailure::Rejected(error) => error.into(),
            WriteFailure::Inconclusive(error) => {
                self.may_repeat = self.write.handle_no_answer();
                if self.write.is_unconfirmed() { ValueError::Unconfirmed(error.to_string()) } else { error.into() }
            }
            WriteFailure::Final(error) => {
                self.may_repeat = false;
                error.into()
            }
        }
    }
}
