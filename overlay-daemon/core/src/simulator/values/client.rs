//! A client of values with one application: it watches some keys, and sends one write at a time.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::control::{json, parse};
use crate::frame::AppProto;
use crate::identity::TopicFilter;
use crate::simulator::clock::Clock;
use crate::simulator::connection::{Connection, Notice, Settings};
use crate::simulator::network::{Host, Input, Network};
use crate::status::ErrorBody;
use crate::values::{Batch, Change, Entry, MOVE_MS, MirrorId, Reader, Request, State, Update, View, stamps};

#[derive(Clone)]
pub(super) struct Write {
    pub(super) drafts: Vec<Entry>,
    pub(super) id: u64,
    pub(super) complete: Option<TopicFilter>,
}

pub(in crate::simulator) struct ValueClient {
    watching: Connection,
    writing: Connection,
    clock: Clock,
    keys: Vec<TopicFilter>,
    view: View,
    mirror: MirrorId,
    reader: Reader,
    moved_at: u64,
    /// What its application has been told, with the tombstones.
    pub(super) held: BTreeMap<String, Entry>,
    pub(super) state: Option<State>,
    /// It repeats the first one until that is accepted.
    pub(super) writes: VecDeque<Write>,
    stamps: Vec<u8>,
    /// The entries that were accepted, each with that time.
    pub(super) accepted: Vec<(u64, Entry)>,
}

impl ValueClient {
    pub(super) fn new(settings: Settings, keys: &str, network: &mut Network) -> Self {
        let (mut view, mut clock, keys) =
            (View::default(), Clock::new(&mut network.random), vec![keys.parse().unwrap()]);
        clock.set_error(0);
        let mirror = view.add_mirror(keys.clone(), clock.at(network.now).now);
        let [watching, writing] =
            [0, 1].map(|number| Connection::new(settings.clone(), number).with_protocol(AppProto::VALUES));
        let (reader, (held, state, writes, stamps, accepted)) =
            (view.mirror(mirror).unwrap().reader(), Default::default());
        Self {
            watching,
            writing,
            clock,
            keys,
            view,
            mirror,
            reader,
            moved_at: 0,
            held,
            state,
            writes,
            stamps,
            accepted,
        }
    }

    pub(super) fn is_synced(&self) -> bool {
        self.state.as_ref().is_some_and(State::is_synced)
    }

    /// The keys that have a value, and their contents.
    pub(super) fn values(&self) -> BTreeMap<&str, &str> {
        let values = self.held.iter().filter(|(_, entry)| !entry.is_tombstone());
        values.map(|(key, entry)| (key.as_str(), str::from_utf8(entry.content()).unwrap())).collect()
    }

    /// What its last write was refused with.
    pub(super) fn refusal(&self) -> Option<String> {
        Some(parse::<ErrorBody>(self.writing.rejection.as_ref()?)?.message)
    }

    /// Ends its session for watching or for writing, and goes on at this daemon only.
    pub(super) fn move_to(&mut self, daemon: Host, is_watching: bool, network: &mut Network) {
        let connection = if is_watching { &mut self.watching } else { &mut self.writing };
        connection.addresses = vec![daemon];
        connection.move_to(daemon, network);
    }

    pub(in crate::simulator) fn poll_timeout(&mut self) -> Option<u64> {
        let mirror = self.view.mirror(self.mirror).unwrap();
        let silence = mirror.poll_timeout().map(|at| self.clock.when(at));
        let moves =
            (mirror.wants_another_daemon() && self.watching.addresses.len() > 1).then_some(self.moved_at + MOVE_MS);
        [silence, moves, self.watching.poll_timeout(true), self.writing.poll_timeout(!self.writes.is_empty())]
            .into_iter()
            .flatten()
            .min()
    }

    pub(in crate::simulator) fn handle(&mut self, input: Input, network: &mut Network) {
        let time = self.clock.at(network.now);
        let mirror = self.view.mirror(self.mirror).unwrap();
        mirror.handle_timeout(time);
        if mirror.wants_another_daemon() && self.watching.addresses.len() > 1 && self.moved_at + MOVE_MS <= network.now
        {
            self.moved_at = network.now;
            if mirror.review_daemon() {
                self.watching.leave(network);
            }
        }
        if matches!(input, Input::Timeout) {
            self.handle_writing(Input::Timeout, network);
        }
        if self.writing.owns(&input) {
            self.handle_writing(input, network);
        } else if self.watching.owns(&input) || matches!(input, Input::Timeout) {
            match self.watching.handle(input, true, network) {
                Some(Notice::Established(_)) => {
                    self.view.mirror(self.mirror).unwrap().handle_start();
                    self.watching.start(json(&Request::Watch { keys: self.keys.clone() }), network);
                }
                Some(Notice::Started(payload) | Notice::Frame(crate::frame::Frame { payload, .. })) => {
                    self.view.handle_update(self.mirror, Update::decode(&payload).unwrap(), time);
                }
                Some(Notice::Pong(_)) => _ = self.view.mirror(self.mirror).unwrap().handle_activity(time),
                Some(Notice::Lost | Notice::Finished(_)) => {
                    self.view.mirror(self.mirror).unwrap().handle_disconnected(time);
                }
                None => {}
            }
        }
        self.read(network);
    }

    fn handle_writing(&mut self, input: Input, network: &mut Network) {
        match (self.writing.handle(input, !self.writes.is_empty(), network), self.writes.front()) {
            (Some(Notice::Established(_)), Some(write)) => {
                self.stamps.clear();
                self.writing.start(json(&Request::Write { id: write.id, complete: write.complete.clone() }), network);
                let mut drafts = write.drafts.iter().peekable();
                while drafts.peek().is_some() {
                    let mut batch = Batch::default();
                    while drafts.next_if(|draft| batch.push(draft)).is_some() {}
                    self.writing.send(batch.encode(&[]), network);
                }
                self.writing.send(Bytes::new(), network);
            }
            (Some(Notice::Established(_)), None) => self.writing.close(network),
            (Some(Notice::Started(payload) | Notice::Frame(crate::frame::Frame { payload, .. })), _) => {
                self.stamps.extend(payload)
            }
            (Some(Notice::Finished(payload)), Some(write)) => {
                self.stamps.extend(payload);
                assert_eq!(stamps(&self.stamps).count(), write.drafts.len());
                for entry in write.drafts.iter().zip(stamps(&self.stamps)).map(|(draft, stamp)| draft.stamped(stamp)) {
                    trace!(network, "{entry:?} is accepted");
                    self.view.learn(&entry);
                    self.accepted.push((network.now, entry));
                }
                self.writes.pop_front();
            }
            _ => {}
        }
    }

    /// Gives the application its changes. None may repeat a version, or come after a newer one.
    fn read(&mut self, network: &Network) {
        for change in self.view.mirror(self.mirror).unwrap().read(&mut self.reader, usize::MAX).unwrap() {
            match change {
                Change::State(state) => {
                    trace!(
                        network,
                        "a watcher at {:?} with {} keys is told {state:?}",
                        self.watching.daemon(),
                        self.held.len()
                    );
                    self.state = Some(state);
                }
                Change::Entry(entry) => {
                    let before = self.held.insert(entry.key().to_owned(), entry.clone());
                    let is_news = |before: &Entry| {
                        entry.supersedes(before) || before.is_tombstone() && entry.version() != before.version()
                    };
                    assert!(before.as_ref().is_none_or(is_news), "{}: {entry:?} came after {before:?}", network.now);
                }
            }
        }
    }
}
