//! Every message is checked against sets of links. So a link is named by a small index, and a set of links is one
//! integer with a bit for each.

/// A link to a peer, by its index among at most [`MAX_LINKS`](crate::gossip::MAX_LINKS). The index of a closed link is
/// used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub(in crate::gossip) u8);

impl LinkId {
    /// Every id that fits into a [`LinkSet`], the lowest first.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (0..64).map(Self)
    }
}

/// A set of links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkSet(u64);

impl LinkSet {
    pub(in crate::gossip) fn insert(&mut self, link: LinkId) {
        self.0 |= 1 << link.0;
    }

    pub(in crate::gossip) fn remove(&mut self, link: LinkId) {
        self.0 &= !(1 << link.0);
    }

    pub(crate) fn contains(self, link: LinkId) -> bool {
        self.0 & (1 << link.0) != 0
    }

    pub(crate) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The links of this set that `other` lacks.
    pub(in crate::gossip) fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Its links, the lowest index first.
    pub(in crate::gossip) fn iter(self) -> impl Iterator<Item = LinkId> {
        let up_to_highest = LinkId::all().take_while(move |link| self.0 >> link.0 != 0);
        up_to_highest.filter(move |link| self.contains(*link))
    }
}

impl FromIterator<LinkId> for LinkSet {
    fn from_iter<T: IntoIterator<Item = LinkId>>(links: T) -> Self {
        let mut set = Self::default();
        for link in links {
            set.insert(link);
        }
        set
    }
}
