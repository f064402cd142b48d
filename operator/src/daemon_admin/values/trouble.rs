//! What can be wrong with a mesh's key-value store, and what to do about it.
//!
//! The condition `ValuesReady` lists the troubles in its message, as `effect: remedy; effect: remedy`. The status has
//! them nowhere else, so the operator parses that message to learn which troubles it has reported before.

use std::fmt;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::report::ValueReport;
use crate::api::OverlayNode;

/// The type of the condition that reports troubles.
pub(crate) const CONDITION: &str = "ValuesReady";
/// Stands between two troubles in the message of the condition.
const SEPARATOR: &str = "; ";
/// How long a loss is reported. Nothing shows whether the values were set again.
const LOSS_REPORTED_FOR: SignedDuration = SignedDuration::from_hours(24);

/// One thing that is wrong. Its text has no counts, so it stays the same while the trouble lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// Writes are refused for lack of capacity.
    Full,
    /// A daemon refuses writes because of its clock.
    WrongClock,
    /// A prefix of keys waits for its source: the program that writes those keys again after a loss.
    SourceUnknown,
    /// No daemon has the content of a large value, which is stored apart from its key.
    ContentLost,
    /// The mesh has lost values at this time.
    Lost(Timestamp),
}

/// The troubles that the `reports` of the daemons of `node` show, and the loss at `lost_at` if that is recent.
pub(crate) fn troubles(
    node: &OverlayNode,
    reports: &[ValueReport],
    lost_at: Option<Timestamp>,
    now: Timestamp,
) -> Vec<Trouble> {
    let sources = node.spec.values.as_ref().map_or(0, |values| values.all_sources().len()) as u64;
    let loaded = || reports.iter().filter(|report| report.has_loaded());
    let recent_loss = lost_at.filter(|at| now.duration_since(*at) < LOSS_REPORTED_FOR);
    let found = [
        loaded().any(|report| report.is_full(sources)).then_some(Trouble::Full),
        loaded().any(|report| report.has_wrong_clock).then_some(Trouble::WrongClock),
        loaded().any(|report| report.unknown_sources > 0).then_some(Trouble::SourceUnknown),
        loaded().any(|report| report.lost_contents > 0).then_some(Trouble::ContentLost),
        recent_loss.map(Trouble::Lost),
    ];
    found.into_iter().flatten().collect()
}

impl Trouble {
    /// The message of the condition.
    pub(crate) fn message(troubles: &[Self]) -> String {
        let texts: Vec<String> = troubles.iter().map(Self::to_string).collect();
        texts.join(SEPARATOR)
    }

    /// The inverse of [`Self::message`]. Skips troubles that this version of the operator does not know.
    pub(crate) fn from_message(message: &str) -> Vec<Self> {
        message.split(SEPARATOR).filter_map(Self::parse).collect()
    }

    /// Recognises a trouble by its effect. A new variant must be added here.
    fn parse(text: &str) -> Option<Self> {
        let (effect, _remedy) = text.split_once(": ")?;
        let lost_at = effect.split(' ').find_map(|word| word.parse::<Timestamp>().ok());
        let without_time = [Self::Full, Self::WrongClock, Self::SourceUnknown, Self::ContentLost];
        without_time.into_iter().chain(lost_at.map(Self::Lost)).find(|trouble| trouble.effect() == effect)
    }

    /// The reason of the condition and of the event.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Full => "ValuesFull",
            Self::WrongClock => "WrongClock",
            Self::SourceUnknown => "SourceUnknown",
            Self::ContentLost => "ContentLost",
            Self::Lost(_) => "ValuesLost",
        }
    }

    /// What applications notice.
    ///
    /// [`Self::parse`] recognises a stored trouble by this text. So it must be unique, must contain neither `": "`
    /// nor [`SEPARATOR`], and must have spaces around a time. Rewording it makes stored messages unrecognisable.
    pub(crate) fn effect(self) -> String {
        match self {
            Self::Full => "the room for values is full, so writes are refused".to_owned(),
            Self::WrongClock => "a daemon refuses values, because its clock is far from its peers' clocks".to_owned(),
            Self::SourceUnknown => {
                "a prefix of spec.values.sources or configMaps is unknown, so its readers get 503".to_owned()
            }
            Self::ContentLost => "the content of a large value is lost, so its readers get 503".to_owned(),
            Self::Lost(at) => format!("values that were written before {at} may be lost"),
        }
    }

    /// What an administrator can do.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Self::Full => "raise spec.values.memory or spec.values.maxKeys, or delete values",
            Self::WrongClock => "set the clocks of the nodes",
            Self::SourceUnknown => "let its source fill it (`overlay-daemon status` in a daemon's pod names it)",
            Self::ContentLost => "set that value again, or delete it",
            Self::Lost(_) => "set those again that have no source",
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.effect(), self.remedy())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_trouble_is_read_back_from_the_message() {
        // The match is exhaustive, so a new variant does not compile without an arm. Link it into the chain.
        let next = |trouble: &Trouble| match trouble {
            Trouble::Full => Some(Trouble::WrongClock),
            Trouble::WrongClock => Some(Trouble::SourceUnknown),
            Trouble::SourceUnknown => Some(Trouble::ContentLost),
            Trouble::ContentLost => Some(Trouble::Lost(Timestamp::from_second(1_800_000_000).unwrap())),
            Trouble::Lost(_) => None,
        };
        let all: Vec<Trouble> = std::iter::successors(Some(Trouble::Full), next).collect();
        assert_eq!(Trouble::from_message(&Trouble::message(&all)), all);
    }

    #[test]
    fn each_trouble_is_found_and_nothing_else() {
        let node = OverlayNode::new("mesh", serde_json::from_str(r#"{"values": {"sources": ["a/*"]}}"#).unwrap());
        let healthy = ValueReport::healthy();
        let of_tombstones =
            ValueReport { tombstones: 100_000, bytes: 8 << 20, tombstone_bytes: (8 << 20) - 2_000, ..healthy };
        let loading = ValueReport { unknown_sources: 1, remembers_since: 0, is_current: false, ..healthy };
        for (report, expected, case) in [
            (healthy, None, "all is well"),
            (ValueReport { bytes: (8 << 20) - 50_000, ..healthy }, Some(Trouble::Full), "only small values fit"),
            (ValueReport { values: 99_999, ..healthy }, Some(Trouble::Full), "the source takes the last key"),
            (ValueReport { values: 99_998, ..healthy }, None, "one key is left"),
            (ValueReport { has_dropped: true, ..healthy }, Some(Trouble::Full), "it has dropped values"),
            (of_tombstones, None, "tombstones can be evicted"),
            (ValueReport { has_wrong_clock: true, ..healthy }, Some(Trouble::WrongClock), "its clock is wrong"),
            (ValueReport { unknown_sources: 1, ..healthy }, Some(Trouble::SourceUnknown), "no fill yet"),
            (loading, None, "it has not got the fill from its peers yet"),
            (ValueReport { lost_contents: 1, ..healthy }, Some(Trouble::ContentLost), "an object is gone"),
        ] {
            assert_eq!(troubles(&node, &[healthy, report], None, Timestamp::UNIX_EPOCH), expected.as_slice(), "{case}");
        }
    }
}
