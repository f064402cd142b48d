//! The last events of a feed, and the readers that wait for the next one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};

use overlay_shared_state::ByteCounter;

use super::topics::Topics;
use crate::client::subscriber::{Buffer, Cursor, Item, JoinPoint, Position, Read, Reader, Start};
use crate::counts::Cause;
use crate::doubt::Doubt;
use crate::time::Time;

/// A buffer keeps so much however short memory is, so that readers can take their turns in a burst.
pub const MIN_BYTES: usize = 128 << 10;

/// The wall clock may run this far from the monotonic one without having been set.
const MAX_DRIFT_MS: u64 = 500;

/// Why a reader gets nothing more from a buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End<E> {
    /// Only a daemon has what it needs next, or knows what that is.
    Evicted,
    /// The feed's task has panicked, so another feed has to go on.
    Panicked,
    /// The mesh has ended the feed for good.
    Failed(E),
}

/// A reader that has read everything. It is woken only for its own topics and for doubt, and other topics don't make it fall behind.
#[derive(Debug)]
struct Waiter {
    topics: Arc<Topics>,
    waker: Waker,
    /// Its next entry, once that has come.
    next: Option<Cursor>,
}

/// The events of a feed, and who waits for them.
#[derive(Debug)]
pub struct SharedBuffer<T, E> {
    /// The events.
    pub events: Buffer<T>,
    max_bytes: usize,
    opened_at: Time,
    /// The last reading of the clocks, with a wall time that is never set back. The events have such times.
    steady: Time,
    /// From this time on, the feed is not current, whatever its subscription has said. In milliseconds since 1970.
    current_until: u64,
    /// At most one for each reader, by its id.
    waiters: BTreeMap<u64, Waiter>,
    /// The token has a newer live feed, to which the readers should move.
    is_superseded: bool,
    end: Option<End<E>>,
}

impl<T: Clone, E: Clone> SharedBuffer<T, E> {
    /// The buffer of a feed that begins at `start`.
    #[must_use]
    pub fn new(start: &Start, doubt: Doubt, max_bytes: usize, counter: &ByteCounter, time: Time) -> Self {
        let mut events = Buffer::new(start.position(time.unix_ms), doubt, max_bytes).counted_in(counter);
        if *start == Start::Now {
            // A live feed has nothing until a daemon accepts it.
            events.handle_start(u64::MAX);
        }
        Self {
            events,
            max_bytes,
            opened_at: time,
            steady: time,
            current_until: u64::MAX,
            waiters: BTreeMap::new(),
            is_superseded: false,
            end: None,
        }
    }

    /// Lets the next [`Self::advance`] grow the buffer by at most `spare` bytes, or shrink it if that is negative.
    pub fn limit_growth(&mut self, spare: isize) {
        let allowed = self.events.bytes().saturating_add_signed(spare);
        self.events.set_max_bytes(allowed.max(MIN_BYTES).min(self.max_bytes));
    }

    /// Evicts about `bytes` of the oldest entries at once, and returns how many. The last entry stays, or a large message
    /// might never reach its readers.
    pub fn shrink_by(&mut self, bytes: usize) -> usize {
        let before = self.events.bytes();
        self.events.shrink_to(before.saturating_sub(bytes).max(MIN_BYTES));
        before - self.events.bytes()
    }

    /// The steady time. If it could be set back, an old backlog would look new. It does follow a wall clock that jumps
    /// ahead, since the monotonic one may stand still while the machine is paused.
    fn now(&mut self, time: Time) -> u64 {
        let unix_ms = time.unix_ms.max(self.steady.unix_ms + time.now.since(self.steady.now));
        self.steady = Time { now: time.now.max(self.steady.now), unix_ms };
        unix_ms
    }

    /// From this time on, the feed is not current unless it says so again.
    pub fn set_current_until(&mut self, unix_ms: u64, time: Time) {
        self.current_until = self.now(time).saturating_add(unix_ms.saturating_sub(time.unix_ms));
    }

    /// Notes that the feed is behind if its deadline has passed. In a process that was frozen, a reader may run before
    /// the feed's task does.
    pub fn expire(&mut self, time: Time) {
        if self.now(time) >= self.current_until && self.events.doubt().is_none() {
            self.advance(None, self.events.position().clone(), None, time);
        }
    }

    /// Where a new subscription to these topics begins.
    pub(super) fn seek_start(&mut self, topics: &Topics, time: Time) -> JoinPoint {
        self.expire(time);
        let now = self.now(time);
        self.events.seek_start(|topic| topics.contains(topic), now).since(time.unix_ms)
    }

    /// A daemon has accepted a live feed.
    pub fn handle_start(&mut self, time: Time) {
        let now = self.now(time);
        self.events.handle_start(now);
    }

    /// The feed goes on in another session, whose daemon may have another order.
    pub fn handle_resumption(&mut self, time: Time) {
        let now = self.now(time);
        self.events.handle_resumption(now);
    }

    /// The position of a subscription that is created with `start` at `time`, by this buffer's clock. None if it has no
    /// counts, and the wall clock was set since the feed was opened.
    ///
    /// The monotonic clock decides. The events' times are never earlier than by that clock, so none is skipped wrongly.
    pub(super) fn position_of(&self, start: &Start, time: Time) -> Option<Position> {
        let unix_ms = self.opened_at.unix_ms + time.now.since(self.opened_at.now);
        let was_ahead = self.steady.unix_ms.saturating_sub(unix_ms) > MAX_DRIFT_MS;
        let was_set = was_ahead || time.unix_ms.abs_diff(unix_ms) > MAX_DRIFT_MS;
        let position = start.position(unix_ms);
        (position.counts.is_some() || !was_set).then_some(position)
    }

    /// As [`Buffer::advance`], and wakes the readers that this concerns.
    pub fn advance(
        &mut self,
        item: Option<(Item<T>, usize)>,
        position: Position,
        doubt: Option<Doubt>,
        time: Time,
    ) -> usize {
        let now = self.now(time);
        let doubt = if doubt.is_none() && now >= self.current_until {
            self.events.doubt().or(Some(Doubt { cause: Cause::Behind, since_unix_ms: self.current_until }))
        } else {
            doubt
        };
        let concerns_all = doubt.map(|doubt| doubt.cause) != self.events.doubt().map(|doubt| doubt.cause);
        if concerns_all || item.is_some() {
            for waiter in self.waiters.values_mut().filter(|waiter| waiter.next.is_none()) {
                if concerns_all
                    || item.as_ref().is_some_and(|(item, _)| item.is_for(|topic| waiter.topics.contains(topic)))
                {
                    waiter.next = Some(self.events.head().clone());
                    waiter.waker.wake_by_ref();
                }
            }
        }
        self.events.advance(item, position, doubt, now)
    }

    /// Nothing more comes. Readers get what is here first, unless that is evicted too.
    pub fn close(&mut self, end: End<E>) {
        if matches!(end, End::Evicted) {
            self.events.clear();
        }
        self.end = Some(end);
        self.waiters.values().for_each(|waiter| waiter.waker.wake_by_ref());
    }

    pub(super) fn is_closed(&self) -> bool {
        self.end.is_some()
    }

    pub(super) fn is_evicted(&self) -> bool {
        matches!(self.end, Some(End::Evicted))
    }

    /// Notes whether there is a newer live feed. Waiting readers are woken when one appears.
    pub(super) fn set_superseded(&mut self, is_superseded: bool) {
        if is_superseded && !self.is_superseded {
            self.waiters.values().for_each(|waiter| waiter.waker.wake_by_ref());
        }
        self.is_superseded = is_superseded;
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    /// Moves a reader past its next item, or to a change of its doubt, which is `None`. If there is neither yet, the
    /// reader waits.
    pub(super) fn poll_read(
        &mut self,
        id: u64,
        reader: &mut Reader,
        topics: &Arc<Topics>,
        waker: &Waker,
        time: Time,
    ) -> Poll<Result<Option<Item<T>>, End<E>>> {
        self.expire(time);
        let now = self.now(time);
        self.stop_waiting(id, reader);
        Poll::Ready(match (reader.read(&self.events, |topic| topics.contains(topic), now), &self.end) {
            (Read::Item(item), _) => Ok(Some(item)),
            (Read::Doubt, _) => Ok(None),
            (Read::Evicted | Read::MayRepeat, _) => Err(End::Evicted),
            (Read::CaughtUp, Some(end)) => Err(end.clone()),
            (Read::CaughtUp, None) => {
                self.waiters.insert(id, Waiter { topics: Arc::clone(topics), waker: waker.clone(), next: None });
                return Poll::Pending;
            }
        })
    }

    /// Ends the wait of a reader, and moves it past the entries that have come meanwhile and don't concern it.
    pub(super) fn stop_waiting(&mut self, id: u64, reader: &mut Reader) {
        if let Some(waiter) = self.waiters.remove(&id) {
            reader.skip_to(waiter.next.unwrap_or_else(|| self.events.head().clone()));
        }
    }

    /// Whether any reader waits for more.
    #[must_use]
    pub fn has_demand(&self) -> bool {
        self.waiters.values().any(|waiter| waiter.next.is_none())
    }

    pub(super) fn remove_reader(&mut self, reader: u64) {
        self.waiters.remove(&reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Incarnation;
    use crate::message::{MessageId, PublisherId};
    use crate::time::Millis;

    type Buffer = SharedBuffer<(), ()>;
    type Polled = Poll<Result<Option<Item<()>>, End<()>>>;

    const TIME: Time = Time { now: Millis(7), unix_ms: 100 };
    const DOUBT: Doubt = Doubt { cause: Cause::Partition, since_unix_ms: 100 };

    fn after(number: u8) -> Position {
        Position::uncounted(100, Some((Incarnation(1), MessageId([number; 32]))))
    }

    fn push(buffer: &mut Buffer, topic: &str, number: u8) -> Polled {
        let publisher = PublisherId([1; 16]);
        let topic = topic.parse().unwrap();
        let item = Item::Message {
            publisher,
            topic,
            number: number.into(),
            serial: None,
            skips: 0,
            is_repeat: false,
            body: (),
        };
        buffer.advance(Some((item.clone(), 0)), after(number), Some(DOUBT), TIME);
        Poll::Ready(Ok(Some(item)))
    }

    fn read(buffer: &mut Buffer, reader: &mut Reader) -> Polled {
        buffer.poll_read(1, reader, &Arc::new(["a".parse().unwrap()].into_iter().collect()), Waker::noop(), TIME)
    }

    fn waiting_reader() -> (Buffer, Reader) {
        let mut buffer = Buffer::new(&Start::After(after(0)), DOUBT, 1_024, &ByteCounter::default(), TIME);
        let mut reader = Reader::new(buffer.events.seek_head(), 1, 100);
        assert!(read(&mut buffer, &mut reader).is_pending());
        (buffer, reader)
    }

    #[test]
    fn a_reader_falls_behind_only_on_its_own_topics() {
        let (mut buffer, mut reader) = waiting_reader();
        (1..9).for_each(|number| drop(push(&mut buffer, "b", number)));
        assert!(buffer.has_demand());
        assert_eq!(push(&mut buffer, "a", 9), read(&mut buffer, &mut reader));
        assert!(read(&mut buffer, &mut reader).is_pending());
        (10..13).for_each(|number| drop(push(&mut buffer, "a", number)));
        assert!(!buffer.has_demand());
        assert_eq!((read(&mut buffer, &mut reader), reader.position()), (Poll::Ready(Err(End::Evicted)), after(9)));
    }

    #[test]
    fn a_buffer_gives_way_when_memory_is_short_but_keeps_a_minimum() {
        let mut buffer = Buffer::new(&Start::After(after(0)), DOUBT, 4 * MIN_BYTES, &ByteCounter::default(), TIME);
        for (spare, expected) in
            [(isize::MAX, 4 * MIN_BYTES), (0, 4 * MIN_BYTES), (isize::MIN, MIN_BYTES), (0, MIN_BYTES)]
        {
            for _ in 0..2_000 {
                buffer.limit_growth(spare);
                drop(push(&mut buffer, "a", 1));
            }
            assert_eq!(buffer.events.bytes(), expected);
        }
    }

    #[test]
    fn a_reader_is_behind_after_the_deadline_even_if_the_feed_says_nothing() {
        let (mut buffer, mut reader) = waiting_reader();
        for _ in 0..2 {
            buffer.set_current_until(101, TIME);
            buffer.advance(None, after(0), None, TIME);
            assert_eq!((read(&mut buffer, &mut reader), reader.doubt()), (Poll::Ready(Ok(None)), None));
            buffer.set_current_until(100, TIME);
            assert_eq!(read(&mut buffer, &mut reader), Poll::Ready(Ok(None)));
            buffer.advance(None, after(0), None, TIME);
            assert!(read(&mut buffer, &mut reader).is_pending());
            assert_eq!(reader.doubt().map(|doubt| doubt.cause), Some(Cause::Behind));
        }
    }

    #[test]
    fn a_wall_clock_that_jumps_ahead_causes_a_doubt_until_the_feed_renews_its_deadline() {
        let (mut buffer, _reader) = waiting_reader();
        let later = Time { unix_ms: TIME.unix_ms + 3_600_000, ..TIME };
        for (renewed_at, cause) in [(TIME, Some(Cause::Behind)), (later, None)] {
            buffer.set_current_until(renewed_at.unix_ms + 5_000, renewed_at);
            buffer.advance(None, after(0), None, renewed_at);
            buffer.expire(later);
            assert_eq!(buffer.events.doubt().map(|doubt| doubt.cause), cause);
        }
    }

    #[test]
    fn a_feed_is_not_joined_by_time_after_the_clock_was_set() {
        let buffer = Buffer::new(&Start::Since(0), DOUBT, 1_024, &ByteCounter::default(), TIME);
        for (elapsed_ms, may_join) in [(60_000, true), (1_000, false)] {
            let time = Time { now: TIME.now.after(elapsed_ms), unix_ms: TIME.unix_ms + 60_000 };
            assert_eq!(buffer.position_of(&Start::Since(0), time).is_some(), may_join);
        }
    }

    #[test]
    fn a_backlog_ages_even_if_the_clock_is_set_back() {
        let (mut buffer, mut reader) = waiting_reader();
        buffer.advance(None, after(0), None, TIME);
        assert_eq!((read(&mut buffer, &mut reader), reader.doubt()), (Poll::Ready(Ok(None)), None));
        let publisher = PublisherId([1; 16]);
        let topic = "a".parse().unwrap();
        let item = Item::Message { publisher, topic, number: 1, skips: 0, serial: None, is_repeat: false, body: () };
        buffer.advance(Some((item, 0)), after(1), None, TIME);
        buffer.expire(Time { now: TIME.now.after(20_000), ..TIME });
        assert_eq!(read(&mut buffer, &mut reader), Poll::Ready(Ok(None)));
        assert_eq!(reader.doubt().map(|doubt| doubt.cause), Some(Cause::Behind));
    }

    #[test]
    fn a_change_of_doubt_wakes_a_reader() {
        let (mut buffer, mut reader) = waiting_reader();
        buffer.advance(None, after(0), None, TIME);
        assert!(!buffer.has_demand());
        assert_eq!((read(&mut buffer, &mut reader), reader.doubt()), (Poll::Ready(Ok(None)), None));
    }
}
