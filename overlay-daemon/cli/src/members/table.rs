//! The mesh as two tables: its daemons, and the links of the daemon that was asked. All text is ASCII.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use indicatif::HumanBytes;
use overlay_core::members::{LinkState, Member, MemberStatus, MeshView, OwnLink};
use overlay_process::table::align;

use super::words::{self, Condition, Fault, ascii};

const WIDTH: usize = 80;
const GAP: usize = 2;
/// The columns STATUS and LINKS at their widest, with all gaps.
const MIDDLE_WIDTH: usize = "unreachable".len() + "LINKS".len() + 3 * GAP;

/// How much the tables show.
#[derive(Clone, Copy, Debug)]
pub(super) struct Detail {
    /// Daemons with the same trouble, or with none. So many of one kind never hide a single one of another.
    group_rows: usize,
    name_width: usize,
    /// Lines for one list of peers.
    list_lines: usize,
}

impl Detail {
    pub(super) const ALL: Self = Self { group_rows: usize::MAX, name_width: usize::MAX, list_lines: usize::MAX };
    const DEFAULT: Self = Self { group_rows: 12, name_width: 24, list_lines: 1 };

    /// Leaves out the middle of a long name, since names differ at their ends.
    fn shorten(self, name: String) -> String {
        if name.len() <= self.name_width {
            return name;
        }
        let half = self.name_width / 2 - 1;
        format!("{}..{}", &name[..half], &name[name.len() - half..])
    }
}

/// A daemon with its trouble.
struct Entry<'a> {
    member: &'a Member,
    name: String,
    conditions: Vec<Condition>,
    /// The faults of its links, except those that only follow from a peer's absence.
    faults: BTreeSet<Fault>,
    faulty_links: usize,
}

impl<'a> Entry<'a> {
    fn new(member: &'a Member, view: &MeshView, reachable: &BTreeSet<&str>) -> Self {
        let mut faults = BTreeSet::new();
        for link in &member.peers {
            let is_reachable = reachable.contains(link.peer.id.as_str());
            faults.extend(Fault::all_of(link).filter(|fault| is_reachable || matches!(fault, Fault::Problem(_))));
        }
        Self {
            member,
            name: words::name(&member.name),
            conditions: Condition::all_of(member, view),
            faults,
            faulty_links: member.peers.iter().filter(|link| Fault::all_of(link).next().is_some()).count(),
        }
    }

    fn zone(&self, detail: Detail) -> Option<String> {
        self.member.zone.as_deref().map(|zone| detail.shorten(ascii(zone)))
    }

    fn group(&self) -> Group {
        match (self.conditions[0], self.faults.first()) {
            (condition, _) if condition < Condition::Unknown => Group::Troubled(condition),
            (_, Some(fault)) => Group::FaultyLink(*fault),
            (condition, None) => Group::Healthy(condition),
        }
    }
}

/// The parts of the first table, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Troubled(Condition),
    FaultyLink(Fault),
    Healthy(Condition),
}

/// The tables with as many rows as fit into `height` lines, and at least one of each group.
pub(super) fn fit(view: &MeshView, height: usize) -> String {
    let mut detail = Detail::DEFAULT;
    loop {
        let text = render(view, detail);
        if text.lines().count() <= height || detail.group_rows == 1 {
            return text;
        }
        detail.group_rows -= 1;
    }
}

pub(super) fn render(view: &MeshView, detail: Detail) -> String {
    let reachable = view.members.iter().filter(|member| is_reachable(member));
    let reachable = reachable.map(|member| member.name.id.as_str()).collect();
    let mut entries: Vec<Entry<'_>> = view.members.iter().map(|member| Entry::new(member, view, &reachable)).collect();
    entries.sort_by_cached_key(|entry| (entry.group(), Reverse(entry.faulty_links), natural_order(&entry.name)));

    let sections = [summary(view, &entries), daemons(&entries, detail), own_links(view, detail), hints(&entries)];
    let sections = sections.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n") + "\n");
    sections.collect::<Vec<_>>().join("\n")
}

fn is_reachable(member: &Member) -> bool {
    matches!(member.status, MemberStatus::Alive | MemberStatus::Leaving)
}

/// Puts `mesh-9` before `mesh-10`.
fn natural_order(name: &str) -> (String, Option<u64>) {
    let stem = name.trim_end_matches(|character: char| character.is_ascii_digit());
    (stem.to_owned(), name[stem.len()..].parse().ok())
}

fn summary(view: &MeshView, entries: &[Entry<'_>]) -> Vec<String> {
    let mut counts = BTreeMap::<Condition, usize>::new();
    let mut faulty = BTreeSet::new();
    for Entry { member, conditions, .. } in entries {
        *counts.entry(conditions[0]).or_default() += 1;
        for link in member.peers.iter().filter(|link| Fault::all_of(link).next().is_some()) {
            faulty.insert(BTreeSet::from([&member.name.id, &link.peer.id]));
        }
    }
    let counts: Vec<_> = counts.iter().map(|(condition, count)| format!("{count} {}", condition.word())).collect();
    let daemons = if entries.len() == 1 { "daemon" } else { "daemons" };
    let links = match faulty.len() {
        0 => String::new(),
        1 => " 1 link is in trouble.".to_owned(),
        count => format!(" {count} links are in trouble."),
    };
    let text = format!("{} sees {} {daemons}: {}.{links}", ascii(&view.daemon), entries.len(), counts.join(", "));
    let mut lines = wrap(&text, WIDTH);
    if view.excludes_own_zone {
        lines.push("It puts the second copy of each write into another zone.".to_owned());
    }
    lines
}

fn daemons(entries: &[Entry<'_>], detail: Detail) -> Vec<String> {
    let name_width = entries.iter().map(|entry| entry.name.len()).max().unwrap_or(0);
    let peers_width = WIDTH - MIDDLE_WIDTH - name_width.clamp("(9999 more)".len(), Detail::DEFAULT.name_width);
    let zone_width = entries.iter().filter_map(|entry| entry.zone(Detail::DEFAULT)).map(|zone| zone.len()).max();
    let peers_width = peers_width - zone_width.map_or(0, |width| width.max("ZONE".len()) + GAP);
    let mut rows = vec![["NAME", "STATUS", "LINKS", "ZONE", "PEERS"].map(String::from)];
    for group in entries.chunk_by(|left, right| left.group() == right.group()) {
        // The line that stands for a single daemon may as well show it.
        let shown = if group.len() - 1 <= detail.group_rows { group.len() } else { detail.group_rows };
        for entry in &group[..shown] {
            rows.extend(daemon_rows(entry, peers_width, detail));
        }
        if let Some(next) = group.get(shown) {
            let more = format!("({} more)", group.len() - shown);
            rows.push([
                more,
                next.conditions[0].word().to_owned(),
                String::new(),
                String::new(),
                "--all lists them".to_owned(),
            ]);
        }
    }
    if zone_width.is_some() {
        return align(rows, GAP);
    }
    align(rows.into_iter().map(|[name, status, links, _zone, peers]| [name, status, links, peers]), GAP)
}

/// A daemon takes a line for each of its conditions, and for each list of its peers.
fn daemon_rows(entry: &Entry<'_>, peers_width: usize, detail: Detail) -> Vec<[String; 5]> {
    let peers = &entry.member.peers;
    let up = peers.iter().filter(|link| link.state == LinkState::Up).count();
    let links = if is_reachable(entry.member) { format!("{up}/{}", peers.len()) } else { "-".to_owned() };
    let columns = [
        vec![detail.shorten(entry.name.clone())],
        entry.conditions.iter().map(|condition| condition.word().to_owned()).collect(),
        vec![links],
        vec![entry.zone(detail).unwrap_or_else(|| "-".to_owned())],
        peer_lines(entry.member, peers_width, detail),
    ];
    let height = columns.iter().map(Vec::len).max().unwrap_or(0);
    (0..height).map(|line| columns.each_ref().map(|cells| cells.get(line).cloned().unwrap_or_default())).collect()
}

/// The peers for each fault, and then the others.
fn peer_lines(member: &Member, width: usize, detail: Detail) -> Vec<String> {
    let mut links: Vec<_> = member.peers.iter().collect();
    links.sort_by_cached_key(|link| natural_order(&words::name(&link.peer)));
    let mut faulty = BTreeMap::<Fault, Vec<String>>::new();
    let mut others = Vec::new();
    for link in links {
        let name = detail.shorten(words::name(&link.peer));
        for fault in Fault::all_of(link) {
            faulty.entry(fault).or_default().push(name.clone());
        }
        if Fault::all_of(link).next().is_none() {
            others.push(name);
        }
    }
    let mut lines = Vec::new();
    for (fault, names) in &faulty {
        lines.extend(list(&format!("{}:", fault.word()), names, width, detail.list_lines.saturating_mul(2)));
    }
    if !others.is_empty() {
        let has_unknown = member.peers.iter().any(|link| link.state == LinkState::Unknown);
        let label = if has_unknown { "others:" } else { "up:" };
        let rest = list(if faulty.is_empty() { "" } else { label }, &others, width, detail.list_lines);
        match (lines.last_mut(), rest.as_slice()) {
            (Some(last), [only]) if last.len() + "; ".len() + only.len() <= width => *last += &format!("; {only}"),
            _ => lines.extend(rest),
        }
    }
    lines
}

/// As many names as fit, and the number of the others.
fn list(label: &str, names: &[String], width: usize, max_lines: usize) -> Vec<String> {
    let mut candidates = (0..=names.len()).rev().map(|shown| {
        let more = if shown < names.len() { format!("+{}", names.len() - shown) } else { String::new() };
        wrap(&format!("{label} {} {more}", names[..shown].join(" ")), width)
    });
    candidates.find(|lines| lines.len() <= max_lines).unwrap_or_default()
}

fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < width => *line += &format!(" {word}"),
            Some(_) => lines.push(format!("  {word:.*}", WIDTH - GAP)),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

fn own_links(view: &MeshView, detail: Detail) -> Vec<String> {
    if view.links.is_empty() {
        return Vec::new();
    }
    let mut links: Vec<&OwnLink> = view.links.iter().collect();
    links.sort_by_cached_key(|link| (link.state, Reverse(link.missed_pings), natural_order(&link.name)));
    let hidden = links.split_off(links.len().min(detail.group_rows.max(4)));

    let headings = ["LINK TO", "STATE", "TRANSPORT", "RTT", "OUT/S", "IN/S", "CAP", "MISSED"].map(String::from);
    let table = |detail| {
        let rows = links.iter().map(|link| link_row(link, detail));
        align([headings.clone()].into_iter().chain(rows), GAP)
    };
    let mut lines = table(detail);
    // The names give up the room that the other columns need.
    let excess = lines.iter().map(String::len).max().unwrap_or(0).saturating_sub(WIDTH);
    if excess > 0 && detail.name_width != Detail::ALL.name_width {
        let widest = links.iter().map(|link| detail.shorten(ascii(&link.name)).len()).max().unwrap_or(0);
        let name_width = widest.saturating_sub(excess).max("LINK TO".len());
        lines = table(Detail { name_width, ..detail });
    }
    if !hidden.is_empty() {
        lines.push(format!("({} more)", hidden.len()));
    }
    for link in links {
        if let Some(error) = &link.error {
            lines.extend(wrap(&ascii(&format!("{}: {error}", link.name)), WIDTH));
        }
    }
    lines
}

fn link_row(link: &OwnLink, detail: Detail) -> [String; 8] {
    let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".to_owned());
    [
        detail.shorten(ascii(&link.name)),
        Fault::of_state(link.state).map_or("up", Fault::word).to_owned(),
        ascii(&link.transport),
        or_dash(link.round_trip_ms.map(round_trip)),
        or_dash(link.traffic.map(|traffic| HumanBytes(traffic.sent_bytes_per_second).to_string())),
        or_dash(link.traffic.map(|traffic| HumanBytes(traffic.received_bytes_per_second).to_string())),
        or_dash(link.traffic.map(|traffic| format!("{}%", traffic.cap_percent))),
        link.missed_pings.to_string(),
    ]
}

fn round_trip(ms: u64) -> String {
    match ms {
        0 => "<1ms".to_owned(),
        1..1_000 => format!("{ms}ms"),
        _ => format!("{}.{}s", ms / 1_000, ms % 1_000 / 100),
    }
}

/// Explains each word of trouble that the table has.
fn hints(entries: &[Entry<'_>]) -> Vec<String> {
    let conditions: BTreeSet<_> = entries.iter().flat_map(|entry| &entry.conditions).collect();
    let faults: BTreeSet<_> = entries.iter().flat_map(|entry| &entry.faults).collect();
    let of_daemons = conditions.iter().filter_map(|condition| Some((condition.word(), condition.hint()?)));
    let of_links = faults.iter().map(|fault| (fault.word(), fault.hint()));
    of_daemons.chain(of_links).map(|(word, hint)| format!("{word}: {hint}")).collect()
}
