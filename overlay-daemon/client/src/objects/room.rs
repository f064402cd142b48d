//! Finds out, before any upload, that several objects can't all be stored.
//!
//! No daemon knows the room of the whole mesh, and a client behind a sidecar or a load balancer can't list the daemons.
//! So it finds them as its uploads would: it connects again and again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::handle::Objects;
use super::types::Room;

/// The search ends after so many sessions in a row with daemons that are known. It then overlooks the last of three
/// daemons less than once in ten thousand times.
const MAX_REPEATS: usize = 24;
/// How many daemons keep each object.
const KEEPERS: usize = 2;

impl Objects {
    /// Whether the daemons say that objects of these sizes don't fit. False if one of them does not answer.
    pub(crate) async fn lacks_room_for(&self, mut sizes: Vec<u64>) -> bool {
        sizes.sort_unstable_by_key(|size| Reverse(*size));
        let mut rooms = BTreeMap::new();
        let mut repeats = 0;
        loop {
            let Some((daemon, room)) = self.ask_for_room().await else { return false };
            let is_new = rooms.insert(daemon, room).is_none();
            repeats = if is_new { 0 } else { repeats + 1 };
            let has_found_all = repeats == MAX_REPEATS || !self.connector.is_mesh();
            let fits = may_fit(&sizes, &Vec::from_iter(rooms.values().copied()));
            // The room of one daemon says nothing about that of a second keeper.
            if has_found_all || (fits && rooms.len() >= KEEPERS) {
                return !fits;
            }
        }
    }
}

/// False if no placement at these daemons holds all objects. `sizes` begins with the largest.
///
/// For each object, it and all larger ones must find enough bytes, and enough places of its size.
fn may_fit(sizes: &[u64], rooms: &[Room]) -> bool {
    let copies = rooms.len().min(KEEPERS) as u64;
    let mut bytes = 0_u64;
    for (count, &size) in (1..).zip(sizes) {
        bytes = bytes.saturating_add(size);
        // A daemon holds at most one copy of an object.
        let usable = rooms.iter().filter(|room| room.largest >= size);
        let places: u64 = usable.clone().map(|room| (room.total / size.max(1)).min(count)).sum();
        let free_bytes = usable.map(|room| room.total.min(bytes)).fold(0, u64::saturating_add);
        if places < copies * count || free_bytes < bytes.saturating_mul(copies) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_may_fit_if_two_daemons_can_keep_each() {
        let room = |total| Room { largest: total, total };
        for (sizes, rooms, expected) in [
            (&[20, 12][..], &[room(32)][..], true),
            (&[20, 13], &[room(32)], false),
            (&[16, 16, 16], &[room(32); 3], true),
            (&[16, 16, 16, 1], &[room(32); 3], false),
            (&[20, 20], &[room(32); 3], false),
            (&[20], &[room(100), room(19)], false),
            (&[2; 9], &[Room { largest: 2, total: 32 }; 2], true),
            (&[3], &[Room { largest: 2, total: 32 }; 2], false),
            (&[30; 9], &[Room { largest: 32, total: u64::MAX }; 2], true),
        ] {
            assert_eq!(may_fit(sizes, rooms), expected, "{sizes:?} in {rooms:?}");
        }
    }
}
