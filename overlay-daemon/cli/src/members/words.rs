//! The words in which the table and the graph describe daemons and links.

use overlay_core::members::{LinkProblem, LinkState, Member, MemberLink, MemberName, MemberStatus, MeshView, Trouble};

/// What can be said about a daemon, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Unreachable,
    Duplicate,
    Lagging,
    /// It has several sessions, and all are slow, silent or miss pings. So the daemon is the likely cause.
    Slow,
    Trouble(Trouble),
    Throttling,
    Left,
    Leaving,
    Unknown,
    /// It is reachable, and tells nothing else.
    Reachable,
    Alive,
}

/// Whether there are several sessions, of which some work, and none works well.
fn are_all_late<'a>(links: impl Iterator<Item = &'a MemberLink>) -> bool {
    let mut late = 0;
    let mut silent = 0;
    for link in links {
        let is_late = link.problems.iter().flatten().any(|problem| *problem != LinkProblem::AtCap);
        match link.state {
            LinkState::Up if is_late => late += 1,
            LinkState::Up => return false,
            LinkState::Silent => silent += 1,
            _ => {}
        }
    }
    late > 0 && late + silent > 1
}

impl Condition {
    /// All that apply, in order. There is at least one.
    pub(super) fn all_of(member: &Member, view: &MeshView) -> Vec<Self> {
        // A daemon that stalls does not notice that itself, but its peers do.
        let links_to_it =
            view.members.iter().flat_map(|peer| &peer.peers).filter(|link| link.peer.id == member.name.id);
        let candidates = [
            (Self::Unreachable, member.status == MemberStatus::Unreachable),
            (Self::Duplicate, member.duplicate),
            (Self::Lagging, member.lagging == Some(true)),
            (Self::Slow, are_all_late(member.peers.iter()) || are_all_late(links_to_it)),
            (Self::Throttling, member.throttling == Some(true)),
            (Self::Left, member.status == MemberStatus::Left),
            (Self::Leaving, member.status == MemberStatus::Leaving),
            (Self::Unknown, member.status == MemberStatus::Unknown),
            (Self::Reachable, member.status == MemberStatus::Alive && member.lagging.is_none()),
        ];
        let mut all: Vec<Self> = candidates.iter().filter(|(_, applies)| *applies).map(|(which, _)| *which).collect();
        all.extend(member.troubles.iter().flatten().copied().map(Self::Trouble));
        all.sort();
        if all.is_empty() { vec![Self::Alive] } else { all }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Duplicate => "duplicate",
            Self::Lagging => "lagging",
            Self::Slow => "slow",
            Self::Trouble(Trouble::Shedding) => "shedding",
            Self::Trouble(Trouble::ValuesFull) => "values full",
            Self::Trouble(Trouble::WrongClock) => "wrong clock",
            Self::Trouble(Trouble::NotCurrent) => "not current",
            Self::Trouble(Trouble::Unready) => "unready",
            Self::Trouble(Trouble::Other) => "in trouble",
            Self::Throttling => "throttling",
            Self::Left => "left",
            Self::Leaving => "leaving",
            Self::Unknown => "unknown",
            Self::Reachable => "reachable",
            Self::Alive => "alive",
        }
    }

    pub(super) fn hint(self) -> Option<&'static str> {
        Some(match self {
            Self::Unreachable => "it is not running, or is cut off from this daemon.",
            Self::Duplicate => "two running daemons have this name. Stop or rename one.",
            Self::Lagging => "it can't keep up. Unless a link is at cap, check its CPU and network.",
            Self::Slow => "pings are late on all its links. Check its CPU and its node's network.",
            Self::Trouble(Trouble::Shedding) => "it is overloaded and rejects writes. `status` names the resource.",
            Self::Trouble(Trouble::ValuesFull) => "delete values, or raise spec.values.memory or maxKeys.",
            Self::Trouble(Trouble::WrongClock) => "it refuses to write values. Set the clocks of the nodes.",
            Self::Trouble(Trouble::NotCurrent) => "it may lack messages or values. `overlay-daemon status` says more.",
            Self::Trouble(Trouble::Unready) => "`overlay-daemon status` shows the condition that fails.",
            Self::Trouble(Trouble::Other) => "a newer `overlay-daemon members` can say why.",
            Self::Throttling => "publishers wait or get 429 there. Its `status` lists the heaviest.",
            Self::Reachable => "the rest is unknown. It is just starting.",
            Self::Left | Self::Leaving | Self::Unknown | Self::Alive => return None,
        })
    }
}

/// What can be wrong with a link, the gravest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Down,
    Silent,
    Problem(LinkProblem),
}

impl Fault {
    pub(super) fn all_of(link: &MemberLink) -> impl Iterator<Item = Self> {
        Self::of_state(link.state).into_iter().chain(link.problems.iter().flatten().copied().map(Self::Problem))
    }

    pub(super) fn of_state(state: LinkState) -> Option<Self> {
        match state {
            LinkState::Down => Some(Self::Down),
            LinkState::Silent => Some(Self::Silent),
            LinkState::Up | LinkState::Unknown => None,
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Silent => "silent",
            Self::Problem(LinkProblem::MissesPings) => "misses pings",
            Self::Problem(LinkProblem::LatePings) => "late pings",
            Self::Problem(LinkProblem::AtCap) => "at cap",
        }
    }

    /// What it means between two reachable daemons.
    pub(super) fn hint(self) -> &'static str {
        match self {
            Self::Down => "no session. If both ends run, `overlay-daemon status` there says why.",
            Self::Silent => "a session without answers. Check the network between its ends.",
            Self::Problem(LinkProblem::MissesPings) => "it fell silent twice in 5 minutes. Look for packet loss.",
            Self::Problem(LinkProblem::LatePings) => "the link is full or loses packets, or one end lacks CPU.",
            Self::Problem(LinkProblem::AtCap) => {
                "raise spec.gossip.burstFrames (gossip.burst_frames), or publish less."
            }
        }
    }
}

/// A daemon's name in ASCII, or the beginning of its id if the name is unknown.
pub(super) fn name(member: &MemberName) -> String {
    match &member.name {
        Some(name) => ascii(name),
        None => format!("unknown({:.8})", ascii(&member.id)),
    }
}

/// Text from other daemons may have any characters. This leaves only visible ones, each one column wide.
pub(super) fn ascii(text: &str) -> String {
    text.chars().map(|character| if matches!(character, ' '..='~') { character } else { '?' }).collect()
}
