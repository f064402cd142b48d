//! The configured peers, each with an index that stays the same while others come and go.

use super::Peer;

/// Identifies a configured peer for as long as it stays configured. Indexes of removed peers are
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerIndex(pub usize);

/// The configured peers by [`PeerIndex`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerTable {
    slots: Vec<Option<Peer>>,
    /// See [`super::PeersConfig::newcomers`].
    pub newcomers: Vec<String>,
    /// See [`super::PeersConfig::exclude_own_zone`].
    pub exclude_own_zone: bool,
}

impl PeerTable {
    /// Creates a table in which each peer has its position in the file as its index.
    #[must_use]
    pub fn new(peers: &[Peer]) -> Self {
        Self { slots: peers.iter().cloned().map(Some).collect(), ..Self::default() }
    }

    /// Replaces the list of peers and returns the indexes whose peer changed. Peers are matched by
    /// name: those in both lists keep their index, and new ones fill free slots first.
    pub fn update(&mut self, peers: &[Peer]) -> Vec<PeerIndex> {
        let before = self.slots.clone();
        for slot in &mut self.slots {
            *slot = slot.take().and_then(|old| peers.iter().find(|peer| peer.name == old.name).cloned());
        }
        for peer in peers {
            if self.slots.iter().flatten().any(|known| known.name == peer.name) {
                continue;
            }
            match self.slots.iter_mut().find(|slot| slot.is_none()) {
                Some(free) => *free = Some(peer.clone()),
                None => self.slots.push(Some(peer.clone())),
            }
        }
        let changed = |index: &PeerIndex| before.get(index.0).unwrap_or(&None) != &self.slots[index.0];
        self.indices().filter(changed).collect()
    }

    /// The peer at `index`.
    #[must_use]
    pub fn get(&self, index: PeerIndex) -> Option<&Peer> {
        self.slots.get(index.0)?.as_ref()
    }

    /// Every peer with its index.
    pub fn iter(&self) -> impl Iterator<Item = (PeerIndex, &Peer)> {
        self.slots.iter().enumerate().filter_map(|(index, slot)| Some((PeerIndex(index), slot.as_ref()?)))
    }

    /// Every index from 0, in use or free.
    pub fn indices(&self) -> impl ExactSizeIterator<Item = PeerIndex> + use<> {
        (0..self.slots.len()).map(PeerIndex)
    }
}
