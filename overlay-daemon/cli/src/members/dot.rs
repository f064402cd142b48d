//! The mesh in Graphviz's language. Trouble has a label as well as a colour.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::members::{LinkState, Member, MeshView};

use super::words::{self, Condition, Fault, ascii};

/// A larger mesh is laid out by forces, since a circle would be too large and take minutes.
const MAX_CIRCLE: usize = 16;

/// What the two ends say about a link.
#[derive(Default)]
struct Edge {
    is_up: bool,
    faults: BTreeSet<Fault>,
}

pub(super) fn render(view: &MeshView) -> String {
    let layout =
        if view.members.len() <= MAX_CIRCLE { "layout=circo, mindist=1.5" } else { "layout=neato, overlap=false" };
    let mut lines = vec![
        format!("graph [{layout}, outputorder=edgesfirst, pad=0.2]"),
        "node [shape=box, style=\"rounded,filled\", fontname=Helvetica]".to_owned(),
        "edge [color=gray60, fontname=Helvetica, fontsize=11]".to_owned(),
    ];
    let ids: BTreeSet<&String> = view.members.iter().map(|member| &member.name.id).collect();
    let mut edges = BTreeMap::<[&String; 2], Edge>::new();
    for member in &view.members {
        lines.push(node(member, view));
        for link in member.peers.iter().filter(|link| ids.contains(&link.peer.id)) {
            let mut ends = [&member.name.id, &link.peer.id];
            ends.sort();
            let edge = edges.entry(ends).or_default();
            edge.is_up |= link.state == LinkState::Up;
            edge.faults.extend(Fault::all_of(link));
        }
    }
    for ([left, right], edge) in &edges {
        lines.push(format!("\"{}\" -- \"{}\"{}", escape(left), escape(right), attributes(edge)));
    }
    format!("graph mesh {{\n  {};\n}}\n", lines.join(";\n  "))
}

/// The daemon that was asked has a thick border.
fn node(member: &Member, view: &MeshView) -> String {
    let asked = view.daemon.as_str();
    let conditions = Condition::all_of(member, view);
    let mut label = escape(&words::name(&member.name));
    for condition in conditions.iter().filter(|condition| **condition != Condition::Alive) {
        label += &format!("\\n{}", condition.word());
    }
    let colour = match conditions[0] {
        Condition::Unreachable | Condition::Duplicate => "lightpink",
        Condition::Lagging | Condition::Slow | Condition::Trouble(_) | Condition::Throttling => "gold",
        Condition::Left | Condition::Leaving | Condition::Unknown => "gray85",
        Condition::Reachable | Condition::Alive => "white",
    };
    let border = if member.name.name.as_deref() == Some(asked) { ", penwidth=3" } else { "" };
    format!("\"{}\" [label=\"{label}\", fillcolor={colour}{border}]", escape(&member.name.id))
}

fn attributes(edge: &Edge) -> String {
    let style = match edge.faults.first() {
        None if edge.is_up => return String::new(),
        None => return " [style=dotted]".to_owned(),
        Some(Fault::Down | Fault::Silent) => "color=red, fontcolor=red, style=dashed",
        Some(Fault::Problem(_)) => "color=darkorange, fontcolor=darkorange3",
    };
    let words: Vec<_> = edge.faults.iter().map(|fault| fault.word()).collect();
    format!(" [label=\"{}\", {style}, penwidth=2]", words.join("\\n"))
}

/// Graphviz expands backslashes and HTML entities even in a quoted string.
fn escape(text: &str) -> String {
    ascii(text).replace('\\', "\\\\").replace('"', "\\\"").replace('&', "&amp;")
}
