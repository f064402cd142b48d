//! A simulated client of values. It has one application, one session for that application's watch, and one for its
//! jobs.

pub(super) mod job;
mod app;
mod watch_session;
mod call;
mod job_runner;

use std::collections::BTreeMap;

use app::App;
use job_runner::JobRunner;
use overlay_protocol::client::values::{Mode, State};
use watch_session::WatchSession;

use crate::simulator::connection::Settings;
use crate::simulator::network::{Host, Input, Network};

pub(super) struct ValueClient {
    pub(super) app: App,
    pub(super) watch: WatchSession,
    pub(super) jobs: JobRunner,
}

impl ValueClient {
    /// A client that watches a key or prefix. With [`Mode::Changing`], it also reads from its copy, as a sidecar does.
    pub(super) fn new(settings: Settings, keys: &str, mode: Mode, network: &mut Network) -> Self {
        let app = App::new(settings.host, keys, network);
        Self { app, watch: WatchSession::new(settings.clone(), mode), jobs: JobRunner::new(settings, mode) }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.jobs.is_idle()
    }

    /// The daemon with which it has a session for its jobs.
    pub(super) fn writing_daemon(&self) -> Option<Host> {
        self.jobs.connection.daemon()
    }

    /// The last state that its watch has delivered.
    pub(super) fn state(&self) -> Option<&State> {
        self.app.state.as_ref()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.state().is_some_and(State::is_synced)
    }

    /// Whether its watch says that keys are unknown, which tells a source to fill its prefix.
    pub(super) fn has_unknown_keys(&self) -> bool {
        self.state().is_some_and(|state| state.unknown.is_some())
    }

    /// The watched keys that have a value, and their contents.
    pub(super) fn values(&self) -> BTreeMap<&str, &str> {
        let values = self.app.held.iter().filter(|(_, entry)| !entry.is_tombstone());
        values.map(|(key, entry)| (key.as_str(), str::from_utf8(entry.content()).unwrap())).collect()
    }

    /// How many entries its copy has.
    pub(super) fn copied_entries(&self) -> u64 {
        self.app.view.mirrored_entries()
    }

    /// Drops what only reads have brought in, as a client does that lacks room.
    pub(super) fn evict(&mut self) {
        self.app.mirror().evict_all();
    }

    pub(super) fn poll_timeout(&mut self) -> Option<u64> {
        [self.watch.poll_timeout(&mut self.app), self.jobs.poll_timeout()].into_iter().flatten().min()
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network) {
        let Self { app, watch, jobs } = self;
        watch.review(app, network);
        if matches!(input, Input::Timeout) {
            jobs.handle(Input::Timeout, app, network);
            watch.handle(Input::Timeout, app, network);
        } else if jobs.connection.owns(&input) {
            jobs.handle(input, app, network);
        } else if watch.connection.owns(&input) {
            watch.handle(input, app, network);
        }
        app.read_watch(network);
        jobs.advance(app, network);
        watch.send_key_change(app, network);
    }
}
