//! Keeps the objects of large values alive. The entry of such a value only names an object, and the object engine,
//! [`crate::objects`], has the content. The two engines exchange three kinds of news:
//!
//! 1. The value engine sends `Event::Named` when a value arrives that names an object. Each such *arrival* gets a
//!    number. A `Naming` has that number, the tenant and the object.
//! 2. The value engine sends `Event::Unnamed` when the last value that names an object is gone.
//! 3. The object engine reports a `Naming` as *lost* when it has searched the mesh, and no daemon has a copy. The
//!    values that name the object can then never be read. This module finds those values, so that the value engine can
//!    turn them into tombstones.

use std::collections::{BTreeMap, BTreeSet};

use overlay_protocol::identity::TenantId;
use overlay_protocol::object::ObjectName;
use overlay_protocol::values::model::entry::Entry;

use crate::objects::{Event, Naming};

/// The large values as they were at the last update, and the objects that they name.
#[derive(Debug, Default)]
pub(crate) struct NamedObjects {
    /// The value engine's count of changes to large values, as of the last update. Only that engine uses this field:
    /// while the count stays the same, it skips `update`, which walks through all large values.
    pub(crate) seen_changes: u64,
    /// The large values of each tenant, the earliest arrival first.
    values: BTreeMap<TenantId, Vec<Entry>>,
    objects: BTreeMap<(TenantId, ObjectName), NamedObject>,
    /// How many large values have arrived. This count gives each arrival its number.
    arrivals: u64,
    /// The arrivals that [`Self::take_events`] has not returned yet.
    named: Vec<Naming>,
    /// The objects whose last value has gone since that call.
    unnamed: Vec<(TenantId, ObjectName)>,
}

#[derive(Debug, Default)]
struct NamedObject {
    /// How many values name the object.
    values: usize,
    /// The number of the latest arrival of a value that names the object, even if that value is gone by now.
    last_arrival: u64,
}

impl NamedObjects {
    pub(crate) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    pub(crate) fn contains(&self, tenant: TenantId, name: ObjectName) -> bool {
        self.objects.contains_key(&(tenant, name))
    }

    /// Compares a tenant's `present` large values with those of the last update, and queues the differences for
    /// `take_events`. Both lists are in the order of arrival. So `present` begins with the values that have stayed, and
    /// its remaining values are new.
    pub(crate) fn update<'a>(&mut self, tenant: TenantId, present: impl Iterator<Item = &'a Entry>) {
        let mut present = present.peekable();
        let mut values = Vec::new();
        let mut gone = Vec::new();
        for old in self.values.remove(&tenant).unwrap_or_default() {
            if present.peek() == Some(&&old) {
                present.next();
                values.push(old);
            } else {
                gone.push(old);
            }
        }
        // Add before removing, so that an object which passes from one value to another causes no `Unnamed`.
        for new in present {
            self.add(tenant, new);
            values.push(new.clone());
        }
        for old in &gone {
            self.remove(tenant, old);
        }
        self.values.insert(tenant, values);
    }

    /// Counts a new value, and queues its arrival. That happens even if the object is named already.
    fn add(&mut self, tenant: TenantId, value: &Entry) {
        let Some(name) = value.object_name() else { return };
        self.arrivals += 1;
        let object = self.objects.entry((tenant, name)).or_default();
        object.values += 1;
        object.last_arrival = self.arrivals;
        self.named.push(Naming { tenant, name, number: self.arrivals });
    }

    fn remove(&mut self, tenant: TenantId, value: &Entry) {
        let Some(name) = value.object_name() else { return };
        let Some(object) = self.objects.get_mut(&(tenant, name)) else { return };
        object.values -= 1;
        if object.values == 0 {
            self.objects.remove(&(tenant, name));
            self.unnamed.push((tenant, name));
        }
    }

    /// Takes the events for the object engine, which describe the updates since the last call.
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        if !self.named.is_empty() {
            events.push(Event::Named(std::mem::take(&mut self.named)));
        }
        if !self.unnamed.is_empty() {
            events.push(Event::Unnamed(std::mem::take(&mut self.unnamed)));
        }
        events
    }

    /// The values that name lost objects. Each item of `lost` has the number of the arrival for which `crate::objects` has
    /// searched.
    ///
    /// An object is left out if another value has named it since that arrival. The writer of that value may have
    /// uploaded the object again.
    pub(crate) fn values_naming(&self, lost: &[Naming]) -> Vec<(TenantId, Entry)> {
        let mut still_lost = BTreeSet::new();
        for naming in lost {
            let key = (naming.tenant, naming.name);
            if self.objects.get(&key).is_some_and(|object| object.last_arrival == naming.number) {
                still_lost.insert(key);
            }
        }
        let mut values = Vec::new();
        for (tenant, entries) in &self.values {
            for entry in entries {
                if entry.object_name().is_some_and(|name| still_lost.contains(&(*tenant, name))) {
                    values.push((*tenant, entry.clone()));
                }
            }
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use overlay_protocol::values::model::entry::Kind;

    use super::*;

    const TENANTS: [TenantId; 2] = [TenantId(0), TenantId(1)];

    fn value(key: &str, object: u8) -> Entry {
        Entry::new(Kind::Object, key, "", &Entry::object_content(ObjectName([object; 32]), 1), None).unwrap()
    }

    fn naming(tenant: usize, object: u8, number: u64) -> Naming {
        Naming { tenant: TENANTS[tenant], name: ObjectName([object; 32]), number }
    }

    /// `values` has the index of each value's tenant.
    fn update(objects: &mut NamedObjects, values: &[(usize, &Entry)]) -> Vec<Event> {
        for (index, tenant) in TENANTS.into_iter().enumerate() {
            let of_tenant = values.iter().filter(|(other, _)| *other == index).map(|(_, entry)| *entry);
            objects.update(tenant, of_tenant);
        }
        objects.take_events()
    }

    #[test]
    fn an_object_is_named_until_its_last_value_is_gone() {
        let [a, b, c] = [value("a", 1), value("b", 1), value("c", 2)];
        let mut objects = NamedObjects::default();
        let events = update(&mut objects, &[(0, &a), (0, &b), (1, &a)]);
        assert_eq!(events, [Event::Named(vec![naming(0, 1, 1), naming(0, 1, 2), naming(1, 1, 3)])]);
        assert_eq!(update(&mut objects, &[(0, &b), (0, &c), (1, &a)]), [Event::Named(vec![naming(0, 2, 4)])]);
        let unnamed = vec![(TENANTS[0], ObjectName([1; 32])), (TENANTS[1], ObjectName([1; 32]))];
        assert_eq!(update(&mut objects, &[(0, &c)]), [Event::Unnamed(unnamed)]);
    }

    #[test]
    fn a_loss_does_not_concern_a_value_that_arrived_during_the_search() {
        let [a, b, c] = [value("a", 1), value("b", 1), value("c", 2)];
        let mut objects = NamedObjects::default();
        update(&mut objects, &[(0, &a), (0, &c), (1, &a)]);
        update(&mut objects, &[(0, &a), (0, &c), (0, &b), (1, &a)]);
        assert_eq!(objects.values_naming(&[naming(0, 1, 1)]), []);
        assert_eq!(objects.values_naming(&[naming(0, 1, 4)]), [(TENANTS[0], a), (TENANTS[0], b)]);
    }
}
