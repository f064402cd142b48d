//! How links are named, one by one and in sets.

/// A link to a peer, by its index among at most [`MAX_LINKS`](super::MAX_LINKS). The index of a closed link is used
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub(super) u8);

/// A set of links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkSet(u64);

impl LinkSet {
    /// Adds a link.
    pub(super) fn insert(&mut self, link: LinkId) {
        self.0 |= 1 << link.0;
    }

    /// Removes a link.
    pub(super) fn remove(&mut self, link: LinkId) {
        self.0 &= !(1 << link.0);
    }

    /// Whether it contains a link.
    pub(crate) fn contains(self, link: LinkId) -> bool {
        self.0 & (1 << link.0) != 0
    }

    /// How many links it has.
    pub(crate) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The links of this set that `other` lacks.
    pub(super) fn difference(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Its links, lowest index first.
    pub(super) fn iter(self) -> impl Iterator<Item = LinkId> {
        (0..64).take_while(move |index| self.0 >> index != 0).map(LinkId).filter(move |link| self.contains(*link))
    }
}

impl FromIterator<LinkId> for LinkSet {
    fn from_iter<T: IntoIterator<Item = LinkId>>(links: T) -> Self {
        let mut set = Self::default();
        links.into_iter().for_each(|link| set.insert(link));
        set
    }
}
