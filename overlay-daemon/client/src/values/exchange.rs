//! What one attempt to read or write sends to its daemon, and makes of the answers.

use std::time::Duration;

use bytes::Bytes;
use overlay_core::counts::Cause;
use overlay_core::frame::Flags;
use overlay_core::identity::{Topic, TopicFilter};
use overlay_core::record::COMMITS_SINCE;
use overlay_core::time::Time;
use overlay_core::values::{self, Drafts, Entry, Request, UNCONFIRMED, Update, Version, View, Write, WriteError};
use tokio::time::{Instant, timeout};

use super::Values;
use super::request::{Exchange, MALFORMED, check};
use super::types::ValueError;
use crate::endpoint::AnySession;
use crate::error::SessionError;
use crate::session::StreamId;
use crate::timeouts;

struct Read<'a> {
    key: &'a Topic,
    timeout: Duration,
    /// It has asked a second daemon, because the first one was isolated.
    has_moved: bool,
}

impl Exchange for Read<'_> {
    type Answer = Update;

    async fn attempt(&mut self, values: &Values, session: &mut AnySession) -> Result<Update, ValueError> {
        let limit = self.timeout;
        self.timeout *= 2;
        let request = Request::Read { key: self.key.clone() };
        let update = Update::decode(&values.ask(session, &request, limit).await?).ok_or(MALFORMED)?;
        let doubt = update.standing.as_ref().and_then(|standing| standing.doubt);
        if self.has_moved || doubt.is_none_or(|doubt| doubt.cause != Cause::Isolated) {
            return Ok(update);
        }
        self.has_moved = true;
        values.cache.pool.clear();
        if let Ok(Some(mut other)) = timeout(limit, values.connector.connect_to_another(session.daemon())).await
            && let Ok(payload) = values.ask(&mut other, &request, limit).await
        {
            *session = other;
            return Ok(Update::decode(&payload).ok_or(MALFORMED)?);
        }
        Ok(update)
    }
}

/// Asks for the version of a replace.
struct Begin<'a>(&'a TopicFilter);

impl Exchange for Begin<'_> {
    type Answer = Version;

    async fn attempt(&mut self, values: &Values, session: &mut AnySession) -> Result<Version, ValueError> {
        if session.records() < COMMITS_SINCE {
            return Err(WriteError::OlderDaemon.into());
        }
        let request = values.with_view(|view, time| values::begin(self.0, view, time));
        let payload = values.ask(session, &request, timeouts::SILENCE).await?;
        Ok(values.with_view(|view, time| values::handle_begun(self.0, &payload, view, time)).ok_or(MALFORMED)?)
    }
}

struct Writing<'a> {
    write: Write<&'a Drafts>,
    may_repeat: bool,
}

/// Why an attempt to write has failed.
enum WriteFailure {
    Session(SessionError),
    Write(WriteError),
}

impl From<SessionError> for WriteFailure {
    fn from(error: SessionError) -> Self {
        Self::Session(error)
    }
}

impl From<WriteError> for WriteFailure {
    fn from(error: WriteError) -> Self {
        Self::Write(error)
    }
}

impl Writing<'_> {
    async fn converse(
        &mut self,
        values: &Values,
        session: &mut AnySession,
        stream: StreamId,
    ) -> Result<Option<Entry>, WriteFailure> {
        let silence = |_| SessionError::Timeout("a write", timeouts::SILENCE);
        for batch in self.write.batches() {
            timeout(timeouts::SILENCE, session.make_room()).await.map_err(silence)??;
            session.send(stream, Flags::REQ, batch)?;
        }
        session.send(stream, Flags::REQ, values.with_view(|view, time| self.write.commit(view, time)))?;
        loop {
            let frame = check(stream, timeout(timeouts::SILENCE, session.next()).await.map_err(silence)??)?;
            if frame.flags.has(Flags::END) {
                return Ok(values.with_view(|view, time| self.write.handle_accepted(&frame.payload, view, time))?);
            }
            if let Some(commit) = values.with_view(|view, time| self.write.handle_answer(&frame.payload, view, time))? {
                session.send(stream, Flags::REQ, commit)?;
            }
        }
    }
}

impl Exchange for Writing<'_> {
    type Answer = Option<Entry>;

    async fn attempt(&mut self, values: &Values, session: &mut AnySession) -> Result<Option<Entry>, ValueError> {
        let request = self.write.start(session.records())?;
        let stream = values.start(session, &request)?;
        match self.converse(values, session, stream).await {
            Ok(first) => Ok(first),
            Err(WriteFailure::Write(error)) => {
                self.may_repeat = false;
                Err(error.into())
            }
            Err(WriteFailure::Session(SessionError::Rejected(rejection)))
                if rejection.message != UNCONFIRMED.message =>
            {
                Err(SessionError::Rejected(rejection).into())
            }
            Err(WriteFailure::Session(error)) => {
                self.may_repeat = self.write.handle_no_answer();
                if self.write.is_unconfirmed() {
                    Err(ValueError::Unconfirmed(error.to_string()))
                } else {
                    Err(error.into())
                }
            }
        }
    }

    fn may_repeat(&self) -> bool {
        self.may_repeat
    }
}

impl Values {
    fn with_view<T>(&self, work: impl FnOnce(&mut View, Time) -> T) -> T {
        self.cache.with_view(self.tenant, work)
    }

    /// Sends a request that has one answer, and returns its payload.
    async fn ask(&self, session: &mut AnySession, request: &Request, limit: Duration) -> Result<Bytes, ValueError> {
        let stream = self.start(session, request)?;
        let frame = timeout(limit, session.next()).await.unwrap_or(Err(SessionError::Timeout("a request", limit)))?;
        Ok(check(stream, frame)?.payload)
    }

    pub(super) async fn read(&self, key: &Topic, began: Instant) -> Result<Update, ValueError> {
        self.request(Read { key, timeout: timeouts::FIRST_READ, has_moved: false }, began).await
    }

    pub(super) async fn begin(&self, prefix: &TopicFilter) -> Result<Version, ValueError> {
        self.request(Begin(prefix), Instant::now()).await
    }

    /// Returns the first entry as the mesh has it, once two daemons have all.
    pub(super) async fn write(&self, write: Write<&Drafts>) -> Result<Option<Entry>, ValueError> {
        self.request(Writing { write, may_repeat: true }, Instant::now()).await
    }
}
