//! The followers of one key, and what their reports add up to.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use overlay_client::{ObjectName, Version};
use serde::Serialize;

use crate::content::short_name;
use crate::report::{Answer, Guidance};

/// A summary names so many different reasons.
const MAX_REASONS: usize = 5;

/// The followers of a key at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeyStatus {
    /// The key.
    pub key: String,
    /// Its present content. None if it is absent or unknown.
    pub content: Option<ObjectName>,
    /// The version of that value. Setting the same content again gives a new one.
    #[serde(skip)]
    pub version: Option<Version>,
    /// Why the value may be old, or followers may be missing. None if neither is to be expected.
    pub doubt: Option<String>,
    /// Those that have a report, in the order of their applications and names.
    pub followers: Vec<FollowerStatus>,
}

/// What one follower has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FollowerStatus {
    /// Its name, which by default is that of its host or pod.
    pub name: String,
    /// The application under whose prefix it reports.
    pub application: String,
    /// How it stands to the present content.
    pub state: FollowerState,
    /// The last content that it has applied.
    pub content: Option<ObjectName>,
    /// Why it has not applied the present content, in its own words.
    pub reason: Option<String>,
    /// What its program has said to the content. None unless that is applied, and for a follower of version 0.4.
    pub answer: Option<Answer>,
    /// What it says to the operator.
    #[serde(skip)]
    pub guidance: Guidance,
}

/// How a follower stands to the present content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FollowerState {
    /// It has applied it.
    Applied,
    /// It has not applied it yet.
    Pending,
    /// It has refused it.
    Refused,
}

impl FollowerState {
    /// The word for it, as in JSON.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Pending => "pending",
            Self::Refused => "refused",
        }
    }
}

/// What somebody waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// The least number of followers. There must always be one.
    pub followers: usize,
    /// The content that the key must have. Without it, the present one counts.
    pub content: Option<ObjectName>,
}

/// Whether a goal is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All followers have applied the content.
    Applied,
    /// At least one has refused it.
    Refused,
    /// It is too early to say, for this reason.
    Pending(String),
}

/// A key's content, and the number of its followers in each state. A verdict needs no more than these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) content: Option<ObjectName>,
    applied: usize,
    pending: usize,
    refused: usize,
}

impl Totals {
    /// One of the followers that it counts has changed its state.
    pub(super) fn handle_change(&mut self, before: FollowerState, after: FollowerState) {
        *self.count_mut(after) += 1;
        *self.count_mut(before) -= 1;
    }

    fn count_mut(&mut self, state: FollowerState) -> &mut usize {
        match state {
            FollowerState::Applied => &mut self.applied,
            FollowerState::Pending => &mut self.pending,
            FollowerState::Refused => &mut self.refused,
        }
    }

    pub(super) fn verdict(self, key: &str, doubt: Option<&str>, goal: Goal) -> Verdict {
        let Some(content) = self.content else {
            return Verdict::Pending(doubt.map_or_else(|| format!("{key} has no value"), str::to_owned));
        };
        if let Some(wanted) = goal.content.filter(|wanted| *wanted != content) {
            return Verdict::Pending(format!("{key} is {}, and not {}", short_name(content), short_name(wanted)));
        }
        if self.refused > 0 {
            return Verdict::Refused;
        }
        let pending = self.pending;
        let total = self.applied + pending;
        Verdict::Pending(match doubt {
            _ if total == 0 => format!("no follower of {key} has reported"),
            _ if total < goal.followers => format!("only {total} of {} followers have reported", goal.followers),
            _ if pending > 0 => format!("{pending} of {total} have not applied it yet"),
            Some(doubt) => doubt.to_owned(),
            None => return Verdict::Applied,
        })
    }
}

impl KeyStatus {
    /// The number of followers in a state.
    #[must_use]
    pub fn count(&self, state: FollowerState) -> usize {
        self.followers.iter().filter(|follower| follower.state == state).count()
    }

    /// Judges whether the goal is reached.
    #[must_use]
    pub fn verdict(&self, goal: Goal) -> Verdict {
        self.totals().verdict(&self.key, self.doubt.as_deref(), goal)
    }

    pub(super) fn totals(&self) -> Totals {
        Totals {
            content: self.content,
            applied: self.count(FollowerState::Applied),
            pending: self.count(FollowerState::Pending),
            refused: self.count(FollowerState::Refused),
        }
    }

    /// Says who has what in one line, and then gives a line for each of the most common reasons.
    #[must_use]
    pub fn summary(&self) -> Vec<String> {
        let mut names_by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for follower in self.followers.iter().filter(|follower| follower.state != FollowerState::Applied) {
            if follower.reason.is_some() || self.content.is_some() {
                let reason = follower.reason.as_deref().unwrap_or("no report on this content yet");
                names_by_reason.entry(reason).or_default().push(&follower.name);
            }
        }
        let is_refusal = |reason: &str| {
            self.followers.iter().any(|it| it.state == FollowerState::Refused && it.reason.as_deref() == Some(reason))
        };
        let mut groups = Vec::from_iter(names_by_reason);
        groups.sort_by_cached_key(|(reason, names)| Reverse((is_refusal(reason), names.len())));
        let mut lines = vec![self.headline()];
        for (reason, names) in groups.iter().take(MAX_REASONS) {
            lines.push(match names[..] {
                [name] => format!("{name}: {reason}"),
                _ => format!("{} and {} more: {reason}", names[0], names.len() - 1),
            });
        }
        let unnamed: usize = groups.iter().skip(MAX_REASONS).map(|(_, names)| names.len()).sum();
        if unnamed > 0 {
            lines.push(format!("{unnamed} more for other reasons"));
        }
        lines
    }

    fn headline(&self) -> String {
        let applied = self.count(FollowerState::Applied);
        let mut line = match self.content {
            Some(content) => {
                let verb = if applied == 1 { "has" } else { "have" };
                format!("{applied} of {} {verb} applied {}", self.followers.len(), short_name(content))
            }
            None => format!("{} has no value", self.key),
        };
        let mut kept: BTreeMap<ObjectName, usize> = BTreeMap::new();
        for follower in self.followers.iter().filter(|follower| follower.state != FollowerState::Applied) {
            if let Some(content) = follower.content.filter(|content| Some(*content) != self.content) {
                *kept.entry(content).or_default() += 1;
            }
        }
        let keeping: usize = kept.values().sum();
        match Vec::from_iter(kept.into_keys())[..] {
            [] => {}
            [content] if keeping == 1 => line += &format!(", and 1 keeps {}", short_name(content)),
            [content] => line += &format!(", and {keeping} keep {}", short_name(content)),
            _ => line += &format!(", and {keeping} keep other contents"),
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use super::FollowerState::{Applied, Pending, Refused};
    use super::*;

    const NEW: ObjectName = ObjectName([0xa8; 32]);
    const OLD: ObjectName = ObjectName([0x5e; 32]);

    fn status(states: &[FollowerState]) -> KeyStatus {
        let follower = |(index, state): (usize, &FollowerState)| FollowerStatus {
            name: format!("edge-{index}"),
            application: "edge".to_owned(),
            state: *state,
            content: Some(if *state == Applied { NEW } else { OLD }),
            reason: (*state == Refused).then(|| "the check failed".to_owned()),
            answer: None,
            guidance: Guidance::default(),
        };
        let followers = states.iter().enumerate().map(follower).collect();
        KeyStatus { key: "conf".to_owned(), content: Some(NEW), version: None, doubt: None, followers }
    }

    #[test]
    fn a_goal_is_reached_only_by_enough_followers_with_the_right_content() {
        let any = Goal::default();
        let doubtful = |states| KeyStatus { doubt: Some("why".to_owned()), ..status(states) };
        assert_eq!(status(&[Applied, Applied]).verdict(Goal { followers: 2, content: Some(NEW) }), Verdict::Applied);
        assert_eq!(doubtful(&[Pending, Refused]).verdict(Goal { followers: 9, ..any }), Verdict::Refused);
        for (status, goal) in [
            (status(&[]), any),
            (status(&[Applied, Pending]), any),
            (status(&[Applied]), Goal { followers: 2, ..any }),
            (status(&[Applied]), Goal { content: Some(OLD), ..any }),
            (status(&[Refused]), Goal { content: Some(OLD), ..any }),
            (doubtful(&[Applied]), any),
            (KeyStatus { content: None, ..status(&[Pending]) }, any),
        ] {
            assert!(matches!(status.verdict(goal), Verdict::Pending(_)), "{status:?} {goal:?}");
        }
    }

    #[test]
    fn a_summary_groups_followers_by_their_reason() {
        let expected = [
            "1 of 4 has applied a8a8a8a8, and 3 keep 5e5e5e5e",
            "edge-2 and 1 more: the check failed",
            "edge-1: no report on this content yet",
        ];
        assert_eq!(status(&[Applied, Pending, Refused, Refused]).summary(), expected);
    }
}
