//! The status of one key's followers, as a verdict for pipelines and a summary for people. Performs no I/O.
//!
//! A *wait* is a caller that asks for the verdict until its `Goal` is reached.
//!
//! One refusal fails a wait at once. Success needs more: enough followers have reported, all have applied the key's
//! version, and there is no *doubt*, which is a reason to think that the value is stale or reports are missing.
//!
//! ```text
//! 1 of 3 has applied a8a8a8a8, and 2 keep 5e5e5e5e
//! edge-1 and 1 more: the check failed
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;

use overlay_client::{ObjectName, Version};
use serde::Serialize;

use crate::content::short_name;
use crate::report::{ConfirmationKind, SelectionReport};

/// The most reasons that a summary lists.
const MAX_REASONS: usize = 5;

/// The followers of a key at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeyStatus {
    /// The key.
    pub key: String,
    /// The hash of the key's present version. None if the key is absent or unknown.
    pub content: Option<ObjectName>,
    /// Identifies the write. Setting the same files again changes this field, but not `content`.
    #[serde(skip)]
    pub version: Option<Version>,
    /// Why the value may be old, or followers may be missing. None if neither is to be expected.
    pub doubt: Option<String>,
    /// The followers that have reported, ordered by application and name.
    pub followers: Vec<FollowerStatus>,
}

/// What one follower has reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FollowerStatus {
    /// The follower's name, by default the name of its host or pod.
    pub name: String,
    /// The application under whose prefix the follower reports.
    pub application: String,
    /// Whether the follower has applied the key's present version.
    pub state: FollowerState,
    /// The hash of the last version that the follower has applied.
    pub content: Option<ObjectName>,
    /// Why the follower has not applied the present version.
    pub reason: Option<String>,
    /// How the program that reads the files has confirmed the version: by its answer to a POST, by being signalled or
    /// reloaded, or not at all. None unless the state is `Applied`, and always None for a follower of release 0.4.
    pub answer: Option<ConfirmationKind>,
    /// For the operator's rollouts: the versions that the pod has started with, and the versions that the follower
    /// knows as stable or as rolled back. No verdict or summary uses this field.
    #[serde(skip)]
    pub selection: SelectionReport,
}

/// Whether a follower has applied the key's present version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FollowerState {
    /// The version is in place, and accepted.
    Applied,
    /// The follower has neither applied nor refused the version yet.
    Pending,
    /// The version was refused: by the follower, by the user's `--check` command, or by the program that reads the
    /// files.
    Refused,
}

impl FollowerState {
    /// The state's name, as in JSON.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Pending => "pending",
            Self::Refused => "refused",
        }
    }
}

/// The condition for which a caller waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// The minimum number of followers. Zero counts as one.
    pub followers: usize,
    /// The hash that the key must have. None accepts whichever version the key has.
    pub content: Option<ObjectName>,
}

/// Whether a goal is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All followers have applied the version.
    Applied,
    /// At least one follower has refused the version.
    Refused,
    /// It is too early to say, for this reason.
    Pending(String),
}

/// A key's hash, and the number of followers in each state. That is enough for a verdict.
///
/// `tally.rs` caches the totals and adjusts them for each changed report, so that a verdict after each report is cheap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) content: Option<ObjectName>,
    applied: usize,
    pending: usize,
    refused: usize,
}

impl Totals {
    /// Moves one follower from the count of `before` to the count of `after`.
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

    /// Judges whether the goal is reached. A doubt delays success, but not a refusal.
    pub(super) fn verdict(self, key: &str, doubt: Option<&str>, goal: Goal) -> Verdict {
        // Reports count only once the key has the right version. A refusal of another version must not fail the wait.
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
        if total == 0 {
            Verdict::Pending(format!("no follower of {key} has reported"))
        } else if total < goal.followers {
            Verdict::Pending(format!("only {total} of {} followers have reported", goal.followers))
        } else if pending > 0 {
            Verdict::Pending(format!("{pending} of {total} have not applied it yet"))
        } else if let Some(doubt) = doubt {
            Verdict::Pending(doubt.to_owned())
        } else {
            Verdict::Applied
        }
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

    /// A headline with the counts, and then one line for each of the main reasons why followers lag.
    #[must_use]
    pub fn summary(&self) -> Vec<String> {
        let mut names_by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for follower in self.followers.iter().filter(|follower| follower.state != FollowerState::Applied) {
            // A follower without a reason is listed as having no report yet. If the key has no value, there is nothing
            // to report on, so such a follower is left out. The headline then says that there is no value.
            if follower.reason.is_some() || self.content.is_some() {
                let reason = follower.reason.as_deref().unwrap_or("no report on this content yet");
                names_by_reason.entry(reason).or_default().push(&follower.name);
            }
        }

        // Refusals come first, since they need action. After that, the most common reasons come first.
        let is_refusal = |reason: &str| {
            let mut refusing = self.followers.iter().filter(|follower| follower.state == FollowerState::Refused);
            refusing.any(|follower| follower.reason.as_deref() == Some(reason))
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

        // Say which versions the other followers still run.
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
            selection: SelectionReport::default(),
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
