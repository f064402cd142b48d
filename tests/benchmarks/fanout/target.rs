//! The servers of a table, and the clients that load each.

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use overlay_tests::daemon::Daemon;
use overlay_tests::trust::Authority;

use super::clients::{Clients, Load};
use super::round::{Round, Shape};
use super::zenoh;
use crate::dialect::{CLIENT, Dialect, Reach};
use crate::machine::Cores;
use crate::servers::{self, Server};

/// A measured server.
#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Kind {
    Floor,
    NatsServer,
    Zenoh,
    OverlayDaemon,
}

/// A server that is ready for rounds.
pub(super) struct Target {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    load: Load,
    program: Program,
}

enum Program {
    Server(Server, Reach),
    Daemon(Box<Daemon>, Reach),
    /// Each round starts a router: its idle threads end after some seconds, and their CPU time would not be counted.
    Zenoh,
}

impl Target {
    /// Starts a server on the core for servers. Only the floor can be a [`Load::Writer`].
    pub(super) fn start(cores: &Cores, kind: Kind, load: Load) -> Result<Self> {
        let name = match (kind, load) {
            (Kind::Floor, Load::Writer { apart: true }) => "floor, a TLS record each",
            (Kind::Floor, _) => "floor",
            (Kind::NatsServer, _) => "nats-server",
            (Kind::Zenoh, _) => "zenoh",
            (Kind::OverlayDaemon, _) => "overlay-daemon",
        };
        let authority = Authority::new()?;
        let reached = |server: Server, dialect| {
            let reach = Reach::new(name, server.address, dialect, &authority)?;
            Ok(Program::Server(server, reach))
        };
        let program = cores.start_servers(|| match kind {
            Kind::Floor => reached(servers::floor(&authority)?, Dialect::Floor),
            Kind::NatsServer => reached(servers::nats(&servers::nats_program()?, &authority)?, Dialect::Nats),
            Kind::Zenoh => Ok(Program::Zenoh),
            Kind::OverlayDaemon => {
                let daemon = servers::daemon()?;
                let reach = Reach::new(name, daemon.address, Dialect::Oap(daemon.token(CLIENT)?), &daemon.authority)?;
                Ok(Program::Daemon(Box::new(daemon), reach))
            }
        })?;
        Ok(Self { name, kind, load, program })
    }

    /// Runs a round with new clients.
    pub(super) fn round(&self, cores: &Cores, shape: Shape) -> Result<Round> {
        let measure = |id, reach| Round::measure(id, shape.span, || Clients::connect(reach, shape, self.load));
        let round = match &self.program {
            Program::Server(server, reach) => measure(server.process.id(), reach),
            Program::Daemon(daemon, reach) => measure(daemon.process.id(), reach),
            Program::Zenoh => zenoh_round(cores, shape),
        };
        round.context(self.name)
    }
}

fn zenoh_round(cores: &Cores, shape: Shape) -> Result<Round> {
    let router = cores.start_servers(|| servers::zenoh(&Authority::new()?))?;
    Round::measure(router.process.id(), shape.span, || zenoh::Clients::connect(&router, shape))
}
