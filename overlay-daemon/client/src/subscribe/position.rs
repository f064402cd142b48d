//! Where a subscription is, to go on there later.

use std::fmt;
use std::str::FromStr;

use overlay_protocol::client::subscriber;
use overlay_protocol::identity::Incarnation;
use overlay_protocol::message::MessageId;

/// A place in what a subscription delivers, for [`Client::resume`](crate::Client::resume). Its text can be saved, and
/// read in another process. It has at most 2 KiB.
///
/// It counts the messages of each daemon, so resuming is exact at every daemon and with any clocks. Its text then begins
/// with `v2.`. Until a daemon has given it counts, it is a [`Position`], has that text, and resumes with a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint(pub(crate) subscriber::Position);

impl From<Position> for Checkpoint {
    fn from(position: Position) -> Self {
        Self(subscriber::Position::uncounted(position.unix_ms, position.last))
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Checkpoint {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        text.parse().map(Self).map_err(|error| match error {
            subscriber::PositionError::Invalid => InvalidPosition.into(),
            subscriber::PositionError::Version(version) => PositionError::Version(version),
        })
    }
}

/// A place in what a subscription delivers, by time. Its text can be saved, and read in another process.
///
/// It writes the text of version 1, which begins with a digit. Of the text of a [`Checkpoint`], it reads the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Everything that was published before was delivered. In milliseconds since 1970, by this machine's clock.
    pub(crate) unix_ms: u64,
    /// The last message, and the daemon that delivered it.
    pub(crate) last: Option<(Incarnation, MessageId)>,
}

impl Position {
    /// Reads the text of a position. Unlike [`str::parse`], it tells a later version from a text that is no position.
    ///
    /// # Errors
    /// The text is no position of version 1 or 2.
    pub fn parse(text: &str) -> Result<Self, PositionError> {
        let Checkpoint(position) = text.parse()?;
        let last = if position.counts.is_none() { position.last } else { None };
        Ok(Self::new(position.unix_ms, last))
    }

    /// The position before the messages that are published from `unix_ms` on, or right after `last` at its daemon.
    #[must_use]
    pub fn new(unix_ms: u64, last: Option<(Incarnation, MessageId)>) -> Self {
        Self { unix_ms, last }
    }

    /// The time before which every published message was delivered, in milliseconds since 1970.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// The last message, and the daemon that delivered it.
    #[must_use]
    pub fn last(&self) -> Option<(Incarnation, MessageId)> {
        self.last
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Checkpoint::from(*self).fmt(f)
    }
}

/// A text that is no [`Position`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is no position of a subscription")]
pub struct InvalidPosition;

/// Why [`Position::parse`] refuses a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    /// It is no position.
    #[error(transparent)]
    Invalid(#[from] InvalidPosition),
    /// A later release wrote it.
    #[error("this position has version {0}, and this release reads versions 1 and 2: upgrade, or subscribe without it")]
    Version(u32),
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        Self::parse(text).map_err(|_| InvalidPosition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_position_can_be_read_again() {
        for last in [None, Some((Incarnation(7), MessageId([9; 32])))] {
            let position = Position { unix_ms: 1_700_000_000_123, last };
            assert_eq!(position.to_string().parse(), Ok(position));
        }
        for other in ["", "x", "1.", "1.2", "1.a.b", &MessageId([9; 32]).to_string()] {
            assert_eq!(other.parse::<Position>(), Err(InvalidPosition), "{other}");
        }
    }

    #[test]
    fn a_position_reads_the_time_of_a_checkpoint() {
        let counts = [overlay_protocol::counts::Serial { origin: Incarnation(7), number: 3 }].into_iter().collect();
        let last = Some((Incarnation(7), MessageId([9; 32])));
        let checkpoint = Checkpoint(subscriber::Position { unix_ms: 5, last, counts: Some(counts), is_exact: false });
        let text = checkpoint.to_string();
        assert_eq!((text.parse(), text.parse()), (Ok(checkpoint), Ok(Position::new(5, None))));
    }

    #[test]
    fn version_1_has_no_prefix_and_later_versions_are_named() {
        let text = format!("1700000000123.0000000000000007.{}", "09".repeat(32));
        assert_eq!(Position::parse(&text).unwrap().to_string(), text);
        assert!(Position::parse("v3.anything").unwrap_err().to_string().contains("has version 3"));
        assert_eq!(Position::parse("very.odd"), Err(InvalidPosition.into()));
    }
}
