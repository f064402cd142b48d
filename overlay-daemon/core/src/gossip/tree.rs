//! Which links a message is pushed to: one Plumtree tree for each daemon that accepts messages.
//!
//! One tree for all would be short for one daemon's messages and long for the others'. A tree
//! starts with `fanout` links (P-5) and those that ask for more, and loses those that only bring duplicates, so that
//! it settles on the fastest paths.

use std::collections::BTreeMap;

use super::link_id::{LinkId, LinkSet};
use crate::identity::Incarnation;
use crate::time::Millis;

/// Trees that are remembered; the least recently used one is evicted and starts anew. A mesh has
/// one for each daemon that publishes.
const MAX_TREES: usize = 1_024;
const _: () = assert!(MAX_TREES >= crate::topology::MAX_MEMBERS as usize);
/// Duplicates in a row after which a link is pruned. One alone may be chance.
const DUPLICATES: u8 = 2;

#[derive(Debug, Default)]
struct Tree {
    /// Links that are not pushed to.
    lazy: LinkSet,
    /// For each link, the duplicates that it brought since it last brought a new message.
    duplicates: BTreeMap<LinkId, u8>,
    used: Millis,
}

/// The trees, by the daemon that accepts the messages.
#[derive(Debug, Default)]
pub(super) struct Trees(BTreeMap<Incarnation, Tree>);

impl Tree {
    /// A tree with `fanout` of these links. Each origin starts with others, so that they share the work.
    fn new(origin: Incarnation, links: LinkSet, fanout: usize) -> Self {
        let links: Vec<LinkId> = links.iter().collect();
        let first = usize::try_from(origin.0 % links.len().max(1) as u64).unwrap_or(0);
        let (later, sooner) = links.split_at(first);
        Self { lazy: sooner.iter().chain(later).skip(fanout).copied().collect(), ..Self::default() }
    }
}

impl Trees {
    /// Creates the tree of an origin that has none, with at most `fanout` of the links.
    pub(super) fn start(&mut self, origin: Incarnation, links: LinkSet, fanout: usize, now: Millis) {
        if !self.0.contains_key(&origin) {
            *self.tree(origin, now) = Tree { used: now, ..Tree::new(origin, links, fanout) };
        }
    }

    fn tree(&mut self, origin: Incarnation, now: Millis) -> &mut Tree {
        if self.0.len() >= MAX_TREES
            && !self.0.contains_key(&origin)
            && let Some(oldest) = self.0.iter().min_by_key(|(_, tree)| tree.used).map(|(origin, _)| *origin)
        {
            self.0.remove(&oldest);
        }
        let tree = self.0.entry(origin).or_default();
        tree.used = now;
        tree
    }

    /// Links that the messages of `origin` are not pushed to.
    pub(super) fn lazy(&mut self, origin: Incarnation, now: Millis) -> LinkSet {
        self.tree(origin, now).lazy
    }

    /// A link brought a new message of `origin`: it is a branch of the tree.
    pub(super) fn handle_new(&mut self, origin: Incarnation, link: LinkId, now: Millis) {
        let tree = self.tree(origin, now);
        tree.duplicates.remove(&link);
        tree.lazy.remove(link);
    }

    /// A link brought a duplicate. Whether it is to be pruned.
    pub(super) fn handle_duplicate(&mut self, origin: Incarnation, link: LinkId, now: Millis) -> bool {
        let tree = self.tree(origin, now);
        let count = tree.duplicates.entry(link).or_default();
        *count = count.saturating_add(1);
        let prune = *count >= DUPLICATES;
        if prune {
            *count = 0;
            tree.lazy.insert(link);
        }
        prune
    }

    /// A link asked not to be pushed the messages of `origin`.
    pub(super) fn handle_prune(&mut self, origin: Incarnation, link: LinkId) {
        // An origin without a tree was invented, and must not evict another's.
        if let Some(tree) = self.0.get_mut(&origin) {
            tree.lazy.insert(link);
        }
    }

    /// A link asked for a message of `origin`, and is pushed the next ones.
    pub(super) fn handle_graft(&mut self, origin: Incarnation, link: LinkId) {
        self.0.entry(origin).and_modify(|tree| tree.lazy.remove(link));
    }

    /// A link is new, closed, or asked to be pushed everything.
    pub(super) fn reset_link(&mut self, link: LinkId) {
        for tree in self.0.values_mut() {
            tree.lazy.remove(link);
            tree.duplicates.remove(&link);
        }
    }
}
