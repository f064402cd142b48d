//! One job while a simulated client works on it, through all its attempts.

use overlay_protocol::client::values::{Drafts, Write, WriteId};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::values::{Entry, Scope, Version};

use super::job::{Job, JobKind, Outcome};
use crate::simulator::network::Network;

/// How long the library tries to do one job.
const TIMEOUT_MS: u64 = 10_000;

pub(in crate::simulator) struct Call {
    pub(in crate::simulator) job: Job,
    pub(in crate::simulator) began_at: u64,
    /// None for a read, and while a source has no version for its replace.
    pub(in crate::simulator) write: Option<Write<Drafts>>,
    /// While a source reads its input: when it will have done so.
    pub(in crate::simulator) reading_until: Option<u64>,
    pub(in crate::simulator) deadline: u64,
    /// While an attempt waits for its answer: when it is abandoned.
    pub(in crate::simulator) abandon_at: Option<u64>,
    /// Why the last attempt has failed.
    pub(in crate::simulator) last_error: String,
}

impl Call {
    pub(in crate::simulator) fn new(job: Job, network: &mut Network) -> Self {
        let random_id = WriteId::Random(network.random.stream("write ids").within(0..u64::MAX));
        let id = job.idempotency_key.map_or(random_id, WriteId::Idempotent);
        let scope = match job.kind {
            JobKind::Write => Some(Scope::Keys),
            JobKind::Fill(prefix) => Some(Scope::Complete(prefix.parse().unwrap())),
            JobKind::DeletePrefix(prefix) => Some(Scope::Delete(prefix.parse().unwrap())),
            JobKind::Replace { .. } | JobKind::Get => None,
        };
        Self {
            write: scope.map(|scope| Write::new(id, scope, job.drafts.iter().collect(), lifetime_ms(&job.drafts))),
            job,
            began_at: network.now,
            reading_until: None,
            deadline: network.now + TIMEOUT_MS,
            abandon_at: None,
            last_error: "no daemon has answered".to_owned(),
        }
    }

    pub(in crate::simulator) fn awaits_answer(&self) -> bool {
        self.abandon_at.is_some()
    }

    pub(in crate::simulator) fn poll_timeout(&self) -> u64 {
        self.abandon_at.or(self.reading_until).unwrap_or(self.deadline)
    }

    /// Turns the call into the replace itself, which is sent at `read_at` and gets a timeout of its own.
    pub(in crate::simulator) fn prepare_replace(
        &mut self,
        prefix: &TopicFilter,
        version: Version,
        drafts: &[Entry],
        read_at: u64,
    ) {
        self.write = Some(Write::replace(prefix, version, drafts.iter().collect(), lifetime_ms(drafts)).unwrap());
        self.abandon_at = None;
        self.reading_until = Some(read_at);
        self.deadline = read_at + TIMEOUT_MS;
    }

    /// What the application is told if the client gives up now.
    pub(in crate::simulator) fn failure(&self) -> Outcome {
        if self.write.as_ref().is_some_and(Write::is_unconfirmed) {
            Outcome::Unconfirmed
        } else {
            Outcome::Refused(self.last_error.clone())
        }
    }
}

/// The lifetime of the drafts, which must all have the same.
fn lifetime_ms(drafts: &[Entry]) -> Option<u64> {
    let lifetime_ms = drafts.first()?.stamp().at_ms;
    assert!(drafts.iter().all(|draft| draft.stamp().at_ms == lifetime_ms));
    (lifetime_ms > 0).then_some(lifetime_ms)
}
