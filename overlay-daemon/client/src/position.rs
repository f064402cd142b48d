//! Where a subscription is, to go on there later.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use overlay_core::identity::Incarnation;
use overlay_core::message::MessageId;
use overlay_transport::clock::Clock;

/// A place in what a subscription delivers. Its text can be saved, and read in another process.
///
/// The text of version 1 begins with a digit. That of a later version begins with `v`, its number and a dot. Version 1
/// is written without such a prefix, because released readers accept none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// Everything that was published before was delivered. In milliseconds since 1970, by this machine's clock.
    pub(super) unix_ms: u64,
    /// The last message, and the daemon that delivered it.
    pub(super) last: Option<(Incarnation, MessageId)>,
}

impl Position {
    /// Reads the text of a position. Unlike [`str::parse`], it tells a later version from a text that is no position.
    ///
    /// # Errors
    /// The text is no position of version 1.
    pub fn parse(text: &str) -> Result<Self, PositionError> {
        let version = text.strip_prefix('v').and_then(|rest| rest.split_once('.')?.0.parse().ok());
        match version {
            Some(version @ 2..) => Err(PositionError::Version(version)),
            _ => Ok(text.parse()?),
        }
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

    pub(super) fn age(&self, clock: Clock) -> Duration {
        Duration::from_millis(clock.unix_ms().saturating_sub(self.unix_ms))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.unix_ms)?;
        self.last.map_or(Ok(()), |(daemon, message)| write!(f, ".{}.{message}", String::from(daemon)))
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
    #[error("this position has version {0}, and this release reads version 1: upgrade, or subscribe without it")]
    Version(u32),
}

impl FromStr for Position {
    type Err = InvalidPosition;

    fn from_str(text: &str) -> Result<Self, InvalidPosition> {
        let (unix_ms, last) = text.split_once('.').map_or((text, None), |(unix_ms, last)| (unix_ms, Some(last)));
        let parse_last = |last: &str| {
            let (daemon, message) = last.split_once('.')?;
            Some((daemon.to_owned().try_into().ok()?, message.parse().ok()?))
        };
        let last = last.map(|last| parse_last(last).ok_or(InvalidPosition)).transpose()?;
        Ok(Self { unix_ms: unix_ms.parse().map_err(|_| InvalidPosition)?, last })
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
    fn version_1_has_no_prefix_and_later_versions_are_named() {
        let text = format!("1700000000123.0000000000000007.{}", "09".repeat(32));
        assert_eq!(Position::parse(&text).unwrap().to_string(), text);
        assert!(Position::parse("v2.anything").unwrap_err().to_string().contains("has version 2"));
        assert_eq!(Position::parse("very.odd"), Err(InvalidPosition.into()));
    }
}
