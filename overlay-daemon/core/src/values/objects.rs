//! Large values. Their entries only name an object. This tells [`crate::transfer`] which objects are named, and takes its
//! word that one is lost.

use std::collections::{BTreeMap, BTreeSet};

use super::engine::Engine;
use super::entry::Entry;
use crate::grant::{Action, Grant};
use crate::identity::TenantId;
pub use crate::object::LEASE_MS;
use crate::object::ObjectName;
use crate::time::Time;
use crate::transfer::{Event, Naming};

/// What the engine of objects has been told.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The count of changes to large values at that time.
    changes: u64,
    /// The large values of each tenant, the earliest arrival first.
    values: BTreeMap<TenantId, Vec<Entry>>,
    objects: BTreeMap<(TenantId, ObjectName), NamedObject>,
    /// How many large values have arrived.
    arrivals: u64,
    is_loaded: bool,
}

#[derive(Debug, Default)]
struct NamedObject {
    /// How many values name it.
    values: usize,
    /// The number of the last one's arrival.
    arrival: u64,
}

impl Leases {
    /// Compares the large values with the last ones. A value that stays keeps its place among the others, so one pass
    /// finds those that are gone, and what is left over has arrived.
    fn update<'a>(&mut self, values: impl Iterator<Item = (TenantId, &'a Entry)>) -> Vec<Event> {
        let mut values = values.peekable();
        let mut named = Vec::new();
        let mut gone = Vec::new();
        let mut before = std::mem::take(&mut self.values);
        while let Some(tenant) = values.peek().map(|(tenant, _)| *tenant) {
            let mut known = before.remove(&tenant).unwrap_or_default();
            let left = known.extract_if(.., |old| values.next_if(|new| new.0 == tenant && new.1 == old).is_none());
            gone.extend(left.map(|entry| (tenant, entry)));
            while let Some((_, entry)) = values.next_if(|(other, _)| *other == tenant) {
                named.extend(self.add(tenant, entry));
                known.push(entry.clone());
            }
            self.values.insert(tenant, known);
        }
        for (tenant, entries) in before {
            gone.extend(entries.into_iter().map(|entry| (tenant, entry)));
        }
        let mut unnamed = Vec::new();
        for (tenant, entry) in gone {
            unnamed.extend(self.remove(tenant, &entry));
        }
        let named = (!named.is_empty()).then_some(Event::Named(named));
        let unnamed = (!unnamed.is_empty()).then_some(Event::Unnamed(unnamed));
        named.into_iter().chain(unnamed).collect()
    }

    fn add(&mut self, tenant: TenantId, entry: &Entry) -> Option<Naming> {
        let (name, _) = entry.object()?;
        self.arrivals += 1;
        let object = self.objects.entry((tenant, name)).or_default();
        object.values += 1;
        object.arrival = self.arrivals;
        Some(Naming { tenant, name, number: self.arrivals })
    }

    /// Returns the value's object if no other value names it.
    fn remove(&mut self, tenant: TenantId, entry: &Entry) -> Option<(TenantId, ObjectName)> {
        let key = (tenant, entry.object()?.0);
        let object = self.objects.get_mut(&key)?;
        object.values -= 1;
        if object.values > 0 {
            return None;
        }
        self.objects.remove(&key);
        Some(key)
    }

    /// The values that name lost objects. If one has arrived since the search for its object began, its writer may have
    /// uploaded the object again, so that search says nothing.
    fn values_of(&self, lost: &[Naming]) -> Vec<(TenantId, Entry)> {
        let is_latest =
            |naming: &&Naming| self.objects.get(&naming.key()).is_some_and(|it| it.arrival == naming.number);
        let keys: BTreeSet<_> = lost.iter().filter(is_latest).map(|naming| naming.key()).collect();
        let values = self.values.iter().flat_map(|(tenant, entries)| entries.iter().map(|entry| (*tenant, entry)));
        values
            .filter(|(tenant, entry)| entry.object().is_some_and(|(name, _)| keys.contains(&(*tenant, name))))
            .map(|(tenant, entry)| (tenant, entry.clone()))
            .collect()
    }
}

impl Engine {
    /// What has changed about the objects that values name. Call it after each change, since a value that comes and goes
    /// between two calls is not seen.
    pub fn poll_object_events(&mut self) -> Vec<Event> {
        let mut events = self.poll_changes();
        let mut superseded = self.take_written_objects();
        superseded.retain(|key| !self.leases.objects.contains_key(key));
        if !superseded.is_empty() {
            events.push(Event::Superseded(superseded));
        }
        events
    }

    fn poll_changes(&mut self) -> Vec<Event> {
        let changes = self.large_value_changes();
        if changes == self.leases.changes {
            return Vec::new();
        }
        let mut leases = std::mem::take(&mut self.leases);
        leases.changes = changes;
        let events = leases.update(self.large_values());
        self.leases = leases;
        events
    }

    /// Says once that the daemon has the values of the mesh. Call it about once a second, after
    /// [`Self::poll_object_events`].
    pub fn poll_loaded(&mut self) -> Option<Event> {
        if self.leases.is_loaded || !self.stats().is_current {
            return None;
        }
        self.leases.is_loaded = true;
        Some(Event::ValuesLoaded)
    }

    /// Whether any value names an object.
    #[must_use]
    pub fn names_objects(&self) -> bool {
        !self.leases.objects.is_empty()
    }

    /// No daemon has these objects. A daemon that is not current ignores that, and is told again: its values may have been
    /// replaced long ago, and their objects have made way.
    pub fn handle_lost_objects(&mut self, lost: &[Naming], time: Time) {
        if !self.stats().is_current {
            return;
        }
        for (tenant, entry) in self.leases.values_of(lost) {
            self.handle_lost_content(tenant, &entry, time);
        }
    }

    /// Whether a value that the token may read names this object.
    #[must_use]
    pub fn shows_object(&self, name: ObjectName, grant: &Grant, id: TenantId) -> bool {
        self.large_values()
            .filter(|(tenant, entry)| *tenant == id && entry.object().is_some_and(|(named, _)| named == name))
            .flat_map(|(_, entry)| entry.key().parse())
            .any(|key| grant.permit(Action::Read(&key), id).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::Kind;

    const TENANTS: [TenantId; 2] = [TenantId(0), TenantId(1)];

    fn value(key: &str, object: u8) -> Entry {
        Entry::new(Kind::Object, key, "", &Entry::object_content(ObjectName([object; 32]), 1), None).unwrap()
    }

    fn naming(tenant: usize, object: u8, number: u64) -> Naming {
        Naming { tenant: TENANTS[tenant], name: ObjectName([object; 32]), number }
    }

    fn update(leases: &mut Leases, values: &[(usize, &Entry)]) -> Vec<Event> {
        leases.update(values.iter().map(|(tenant, entry)| (TENANTS[*tenant], *entry)))
    }

    #[test]
    fn an_object_is_named_until_its_last_value_is_gone() {
        let [a, b, c] = [value("a", 1), value("b", 1), value("c", 2)];
        let mut leases = Leases::default();
        let events = update(&mut leases, &[(0, &a), (0, &b), (1, &a)]);
        assert_eq!(events, [Event::Named(vec![naming(0, 1, 1), naming(0, 1, 2), naming(1, 1, 3)])]);
        assert_eq!(update(&mut leases, &[(0, &b), (0, &c), (1, &a)]), [Event::Named(vec![naming(0, 2, 4)])]);
        let unnamed = vec![naming(0, 1, 0).key(), naming(1, 1, 0).key()];
        assert_eq!(update(&mut leases, &[(0, &c)]), [Event::Unnamed(unnamed)]);
    }

    #[test]
    fn a_loss_does_not_concern_a_value_that_arrived_during_the_search() {
        let [a, b, c] = [value("a", 1), value("b", 1), value("c", 2)];
        let mut leases = Leases::default();
        update(&mut leases, &[(0, &a), (0, &c), (1, &a)]);
        update(&mut leases, &[(0, &a), (0, &c), (0, &b), (1, &a)]);
        assert_eq!(leases.values_of(&[naming(0, 1, 1)]), []);
        assert_eq!(leases.values_of(&[naming(0, 1, 4)]), [(TENANTS[0], a), (TENANTS[0], b)]);
    }
}
