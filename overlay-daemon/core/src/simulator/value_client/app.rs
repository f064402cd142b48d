//! The application of a simulated client, with the client's view. It records everything that it is told for the
//! checker.

use std::collections::BTreeMap;

use overlay_protocol::client::values::{Change, Mirror, MirrorId, Reader, State, View};
use overlay_protocol::identity::TopicFilter;
use overlay_protocol::time::Time;
use overlay_protocol::values::{Entry, Kind};

use super::job::{Event, Observation};
use crate::simulator::clock::Clock;
use crate::simulator::network::{Host, Network};

pub(in crate::simulator) struct App {
    pub(in crate::simulator) host: Host,
    pub(in crate::simulator) clock: Clock,
    pub(in crate::simulator) view: View,
    /// The only mirror of the view.
    pub(in crate::simulator) mirror_id: MirrorId,
    /// The application's watch.
    reader: Reader,
    /// The last entry of each key that the watch has delivered, including tombstones.
    pub(in crate::simulator) held: BTreeMap<String, Entry>,
    /// The last state that the watch has delivered.
    pub(in crate::simulator) state: Option<State>,
    /// What the checker has not seen yet.
    pub(in crate::simulator) observations: Vec<Observation>,
}

impl App {
    /// An application that watches a key or prefix.
    pub(in crate::simulator) fn new(host: Host, keys: &str, network: &mut Network) -> Self {
        let mut clock = Clock::new(network.random.stream("clocks"));
        clock.set_error(0);
        let now = clock.at(network.now).now;
        let mut view = View::default();
        let mirror_id = view.add_mirror(now);
        let reader = view.open(mirror_id, vec![keys.parse().unwrap()], now).unwrap();
        view.mirror(mirror_id).unwrap().handle_rights(&[TopicFilter::all()]);
        Self { host, clock, view, mirror_id, reader, held: BTreeMap::new(), state: None, observations: Vec::new() }
    }

    pub(in crate::simulator) fn time(&self, network: &Network) -> Time {
        self.clock.at(network.now)
    }

    pub(in crate::simulator) fn mirror(&mut self) -> &mut Mirror {
        self.view.mirror(self.mirror_id).unwrap()
    }

    pub(in crate::simulator) fn observe(&mut self, event: Event, network: &Network) {
        self.observations.push(Observation { at: network.now, client: self.host, event });
    }

    /// Takes all changes that the watch has.
    pub(in crate::simulator) fn read_watch(&mut self, network: &Network) {
        let changes = self.view.mirror(self.mirror_id).unwrap().read(&mut self.reader, usize::MAX).unwrap();
        let mut contents = BTreeMap::new();
        let mut new_state = None;
        for change in changes {
            match change {
                Change::State(state) => {
                    trace!(network, "watcher {} is told {state:?}", self.host);
                    self.state = Some(state.clone());
                    new_state = Some(state);
                }
                Change::Entry(entry) => {
                    trace!(network, "watcher {} is told {entry:?}", self.host);
                    let content = (!entry.is_tombstone()).then(|| entry.content().to_vec());
                    contents.insert(entry.key().to_owned(), content);
                    self.hold(entry, network);
                }
            }
        }
        if !contents.is_empty() || new_state.is_some() {
            self.observe(Event::Delivered { contents, state: new_state }, network);
        }
    }

    /// Keeps a delivered entry. It may not be older than a value that was delivered before, and may repeat a version only
    /// after the mesh had lost that.
    fn hold(&mut self, entry: Entry, network: &Network) {
        if let Some(before) = self.held.get(entry.key()) {
            let is_removed = before.is_tombstone() && before.kind() != Kind::Forgotten;
            let follows_tombstone = is_removed && entry.version() != before.version();
            let follows_loss = before.kind() == Kind::Forgotten && entry.version() >= before.version();
            let is_in_order = entry.supersedes(before) || follows_loss || follows_tombstone;
            assert!(is_in_order, "{}: {entry:?} came after {before:?}", network.now);
        }
        self.held.insert(entry.key().to_owned(), entry);
    }
}
