//! What the publisher and the subscriber were told in one measurement, and the figures that follow from it.

use std::ops::Range;
use std::time::Duration;

use super::systems::Answer;

/// A subscriber has caught up when it gets a message this soon after the message was due.
const CAUGHT_UP: Duration = Duration::from_secs(2);

/// One offered message. Times count from the start of the load.
pub(super) struct Message {
    /// When it was to be published.
    pub(super) due: Duration,
    pub(super) answer: Option<Answer>,
    pub(super) arrival: Option<Duration>,
}

#[derive(Default)]
pub(super) struct History {
    /// The index is the number in the payload.
    pub(super) messages: Vec<Message>,
    /// The time after the warm-up and any outage, until the load ends.
    pub(super) measured: Range<Duration>,
    /// What the link has carried towards the subscriber in the measured time.
    pub(super) link_bytes: u64,
}

impl History {
    pub(super) fn span(&self) -> Duration {
        self.measured.end - self.measured.start
    }

    pub(super) fn accepted(&self) -> usize {
        self.answered(Answer::Accepted).count()
    }

    pub(super) fn throttled(&self) -> usize {
        self.answered(Answer::Throttled).count()
    }

    pub(super) fn failed(&self) -> usize {
        self.answered(Answer::Failed).count()
    }

    /// The number of accepted messages that have not arrived.
    pub(super) fn missing(&self) -> usize {
        self.answered(Answer::Accepted).filter(|message| message.arrival.is_none()).count()
    }

    /// Messages a second in the measured time.
    pub(super) fn delivery_rate(&self) -> f64 {
        self.deliveries().count() as f64 / self.span().as_secs_f64()
    }

    pub(super) fn link_bytes_per_delivery(&self) -> f64 {
        self.link_bytes as f64 / self.deliveries().count() as f64
    }

    /// It counts from the start of the measured time. None if the subscriber has not caught up by its end.
    pub(super) fn catch_up_time(&self) -> Option<Duration> {
        let timely = self.deliveries().filter(|message| message.arrival < Some(message.due + CAUGHT_UP));
        let first = timely.filter_map(|message| message.arrival).min()?;
        Some(first - self.measured.start)
    }

    fn answered(&self, answer: Answer) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(move |message| message.answer == Some(answer))
    }

    fn deliveries(&self) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(|message| message.arrival.is_some_and(|arrival| self.measured.contains(&arrival)))
    }
}
