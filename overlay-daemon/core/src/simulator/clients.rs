//! What a scenario can do with clients: add publishers and applications, publish, and let them leave or move.

use overlay_protocol::client::subscriber::Position;

use super::application::{Application, Source};
use super::connection::{Connection, Settings};
use super::ground_truth::MessageIndex;
use super::network::{Host, MAX_DAEMONS};
use super::publisher::{Publisher, Workload};
use super::subscriber::Subscriber;
use super::world::{At, World};

#[derive(Clone, Copy, Debug)]
pub(super) struct ApplicationId {
    /// The host of its process.
    pub(super) host: Host,
    /// Its index among the applications of that process.
    pub(super) index: usize,
}

impl World {
    /// The settings of a new client, which gets the next free host.
    pub(super) fn settings(&self, at: At) -> Settings {
        let host = MAX_DAEMONS + self.publishers.len() + self.subscribers.len() + self.value_clients.len();
        let addresses = match at {
            At::Only(daemon) => vec![daemon],
            At::First(_) => (0..self.configs.len()).collect(),
        };
        let (At::Only(preferred) | At::First(preferred)) = at;
        Settings { host, tenant: self.tenant, addresses, preferred: Some(preferred) }
    }

    /// Adds a publisher. Without a workload, it sends only what the scenario gives it.
    pub(super) fn add_publisher(&mut self, topic: &'static str, at: At, workload: Option<Workload>) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        let connection = Connection::new(settings, 0);
        let publisher = Publisher::new(connection, topic, workload, &mut self.network);
        self.publishers.insert(host, publisher);
        self.wake(host);
        host
    }

    /// Gives a publisher a message, without waiting for anything.
    pub(super) fn send(&mut self, host: Host, size: usize) -> MessageIndex {
        let publisher = self.publishers.get_mut(&host).unwrap();
        let index = publisher.publish(size, &mut self.network, &mut self.truth);
        self.wake(host);
        index
    }

    /// Publishes messages one after the other, and waits until each is accepted.
    pub(super) fn publish(&mut self, publisher: Host, count: usize, size: usize) {
        for _ in 0..count {
            let index = self.send(publisher, size);
            self.run_until("a message is accepted", |world| world.truth.messages[index].accepted_at.is_some());
        }
    }

    /// Adds a process with one application, which uses the library.
    pub(super) fn add_library_application(&mut self, topics: &'static [&'static str], at: At) -> ApplicationId {
        let host = self.add_library_process(at);
        self.add_application(host, topics)
    }

    /// Adds a process that uses the library, and has no application yet.
    pub(super) fn add_library_process(&mut self, at: At) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        let subscriber = Subscriber::library(settings, self.truth.tables, &mut self.network);
        self.subscribers.insert(host, subscriber);
        host
    }

    /// Adds a sidecar that has no applications yet, and so no feed.
    pub(super) fn add_idle_sidecar(&mut self, at: At) -> Host {
        let settings = self.settings(at);
        let host = settings.host;
        let sidecar = Subscriber::sidecar(settings, self.truth.tables, &mut self.network);
        self.subscribers.insert(host, sidecar);
        host
    }

    /// Adds a sidecar that has no applications yet, but always a live feed with these topics.
    pub(super) fn add_topic_sidecar(&mut self, topics: &[&str], at: At) -> Host {
        let host = self.add_idle_sidecar(at);
        self.subscribers.get_mut(&host).unwrap().add_resident(topics, self.network.now);
        host
    }

    pub(super) fn add_application(&mut self, host: Host, topics: &'static [&'static str]) -> ApplicationId {
        self.add_application_since(host, topics, None)
    }

    /// Adds an application that may ask for history.
    pub(super) fn add_application_since(
        &mut self,
        host: Host,
        topics: &'static [&'static str],
        since_ms: Option<u64>,
    ) -> ApplicationId {
        let subscriber = self.subscribers.get_mut(&host).unwrap();
        let index = subscriber.add_application(topics);
        subscriber.applications[index].since_ms = since_ms;
        self.wake(host);
        ApplicationId { host, index }
    }

    pub(super) fn applications(&self) -> Vec<ApplicationId> {
        let mut ids = Vec::new();
        for (&host, subscriber) in &self.subscribers {
            for index in 0..subscriber.applications.len() {
                ids.push(ApplicationId { host, index });
            }
        }
        ids
    }

    pub(super) fn application(&mut self, id: ApplicationId) -> &mut Application {
        &mut self.subscribers.get_mut(&id.host).unwrap().applications[id.index]
    }

    /// As [`Self::application`], for the condition of [`Self::run_until`].
    pub(super) fn application_ref(&self, id: ApplicationId) -> &Application {
        &self.subscribers[&id.host].applications[id.index]
    }

    /// The position of an application that is not away.
    pub(super) fn position(&self, id: ApplicationId) -> Position {
        self.subscribers[&id.host].position(id.index, self.now()).unwrap()
    }

    /// Ends the subscription of an application. It resumes after `away_ms`.
    pub(super) fn leave(&mut self, id: ApplicationId, away_ms: u64) {
        let subscriber = self.subscribers.get_mut(&id.host).unwrap();
        subscriber.leave(id.index, away_ms, &mut self.network, &mut self.truth);
        self.wake(id.host);
    }

    /// Lets an application stop reading for this long.
    pub(super) fn pause_application(&mut self, id: ApplicationId, ms: u64) {
        let application = &mut self.subscribers.get_mut(&id.host).unwrap().applications[id.index];
        application.pause(ms, &self.network, &mut self.truth);
        self.wake(id.host);
    }

    /// Lets an application that is away resume now.
    pub(super) fn resume(&mut self, id: ApplicationId) {
        if let Source::Away { returns_at } = &mut self.application(id).source {
            *returns_at = 0;
        }
        self.wake(id.host);
    }

    /// Lets an application that is away come back at another sidecar. The later applications of its own get lower indexes.
    pub(super) fn move_application(&mut self, id: ApplicationId, sidecar: Host) {
        let application = self.subscribers.get_mut(&id.host).unwrap().applications.remove(id.index);
        self.subscribers.get_mut(&sidecar).unwrap().applications.push(application);
        self.wake(sidecar);
    }

    /// Ends the sessions of a client. It goes on at this daemon, if it is configured with it and reaches it.
    pub(super) fn move_client(&mut self, client: Host, daemon: Host) {
        trace!(self.network, "client {client} moves to daemon {daemon}");
        match self.publishers.get_mut(&client) {
            Some(publisher) => publisher.move_to(daemon, &mut self.network),
            None => self.subscribers.get_mut(&client).unwrap().move_to(daemon, &mut self.network),
        }
        self.wake(client);
    }
}
