//! Lets open lists share their memory.
//!
//! A list has the values of one moment, and holds them until its client has read them, even if the copy has replaced or
//! evicted them meanwhile. So a list is cut into *pages*, and lists that have the same page hold it once. The entries
//! themselves decide where a page ends, so that a changed key changes only the pages next to it.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use overlay_process::budget::{Budget, Priority};
use overlay_protocol::values::{Entry, Version};
use overlay_shared_state::CountedBytes;

use crate::memory;
use crate::problem::Problem;

/// A page has about so many entries.
const MEAN_ENTRIES: u32 = 256;
/// What a page takes besides its entries, with its share of the index.
const PAGE_BYTES: usize = 192;
/// What an entry takes in a page, besides its key, type and content.
const ENTRY_BYTES: usize = 72;

/// Consecutive entries of a list. There is at least one.
#[derive(Debug)]
pub(super) struct Page {
    entries: Box<[Entry]>,
    _memory: CountedBytes,
}

impl Page {
    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }
}

/// Tells most pages apart: a checksum of their keys, and their latest version.
type PageId = (u32, Version);

/// The pages of all open lists. The budget bounds them, and a list that doesn't fit gets 503.
#[derive(Debug, Default)]
pub(crate) struct Pages(Mutex<Index>);

#[derive(Debug, Default)]
struct Index {
    pages: HashMap<PageId, Weak<Page>>,
    /// With so many pages, those that no list holds any more are removed.
    prune_at: usize,
}

impl Pages {
    /// Cuts a list into pages. Only those that no other list has take from the budget.
    pub(super) fn share<'a>(
        &self,
        entries: impl Iterator<Item = &'a Entry>,
        budget: &Budget,
    ) -> Result<VecDeque<Arc<Page>>, Problem> {
        let mut pages = VecDeque::new();
        let mut page = Vec::new();
        let mut id = PageId::default();
        let mut entries = entries.peekable();
        while let Some(entry) = entries.next() {
            let hash = hash(entry.key());
            id = (id.0.wrapping_add(hash), id.1.max(entry.version()));
            page.push(entry);
            if hash < u32::MAX / MEAN_ENTRIES || entries.peek().is_none() {
                pages.push_back(self.find_or_add(std::mem::take(&mut id), &page, budget)?);
                page.clear();
            }
        }
        Ok(pages)
    }

    fn find_or_add(&self, id: PageId, entries: &[&Entry], budget: &Budget) -> Result<Arc<Page>, Problem> {
        let known = self.index().pages.get(&id).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| known.entries.iter().eq(entries.iter().copied())) {
            return Ok(known);
        }
        let bytes = PAGE_BYTES + entries.iter().copied().map(entry_bytes).sum::<usize>();
        let _memory = memory::evict_and_admit(budget, Priority::Lasting, bytes)?;
        let page = Arc::new(Page { entries: entries.iter().copied().cloned().collect(), _memory });
        let mut index = self.index();
        if index.pages.len() >= index.prune_at {
            index.pages.retain(|_, page| page.strong_count() > 0);
            index.prune_at = 2 * index.pages.len().max(64);
        }
        index.pages.insert(id, Arc::downgrade(&page));
        Ok(page)
    }

    fn index(&self) -> MutexGuard<'_, Index> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn entry_bytes(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.key().len() + entry.content_type().len() + entry.content().len()
}

/// FNV-1a, with one more round that spreads the last byte to the high bits. A bad hash only makes lists share less.
fn hash(key: &str) -> u32 {
    let hash = key.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash ^ hash >> 15).wrapping_mul(0x9e37_79b1)
}

#[cfg(test)]
mod tests {
    use overlay_protocol::values::Kind;
    use overlay_shared_state::ByteCounter;

    use super::*;

    fn entry(key: usize, content: &str) -> Entry {
        Entry::new(Kind::Bytes, &format!("k/{key:05}"), "", content.as_bytes(), None).unwrap()
    }

    fn flatten(pages: &VecDeque<Arc<Page>>) -> Vec<Entry> {
        pages.iter().flat_map(|page| page.entries().iter().cloned()).collect()
    }

    #[test]
    fn a_further_list_takes_memory_only_where_it_differs() {
        let budget = Budget::default();
        let pages = Pages::default();
        let before: Vec<_> = (0..50_000).map(|key| entry(key, "a")).collect();
        let first = pages.share(before.iter(), &budget).unwrap();
        let one_list = budget.counter().total();
        let same = pages.share(before.iter(), &budget).unwrap();
        assert_eq!(budget.counter().total(), one_list);

        let mut after = before.clone();
        after[30_000] = entry(30_000, "b");
        after.remove(7);
        let changed = pages.share(after.iter(), &budget).unwrap();
        assert!((one_list + 1..one_list + one_list / 20).contains(&budget.counter().total()));
        assert!(flatten(&first) == before && flatten(&same) == before && flatten(&changed) == after);
        drop((first, same, changed));
        assert_eq!(budget.counter().total(), 0);
    }

    #[test]
    fn a_list_that_does_not_fit_is_refused_and_keeps_nothing() {
        let budget = Budget::fixed(ByteCounter::default(), 100_000, ());
        let entries: Vec<_> = (0..5_000).map(|key| entry(key, "a")).collect();
        assert_eq!(Pages::default().share(entries.iter(), &budget).unwrap_err().status(), 503);
        assert_eq!((budget.counter().total(), budget.refusals()), (0, 1));
    }
}
