//! Crosses every route with the troubles that make admitted work grow.

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use overlay_tests::daemon::Daemon;
use overlay_tests::{http, wait};
use rustix::process::Signal;
use serde_json::Value;

use super::caller::{Caller, Conduct};
use super::operations::{self, Operation};
use super::shapes::Shape;
use super::subscriber::Subscriber;
use super::{LEVEL_TIME, Mesh, Site, is_selected};
use crate::container::Container;
use crate::programs::{Sidecar, large_daemon, restart};
use crate::sidecar::SMALL_LIMIT;
use crate::stored::batch_of_values;
use crate::{count, pace};

const CLIENTS: usize = 100;
/// The batches of tiny values under `k/`. What grows with each key then shows.
const BATCHES: usize = 20;

#[derive(Clone, Copy, Debug)]
enum Trouble {
    Restart,
    StalledLink,
    ReplacedPrefix,
}

#[test]
fn a_restart_of_the_mesh() -> Result<()> {
    cross(Trouble::Restart)
}

#[test]
fn a_stalled_link() -> Result<()> {
    cross(Trouble::StalledLink)
}

#[test]
fn a_replaced_prefix() -> Result<()> {
    cross(Trouble::ReplacedPrefix)
}

fn cross(trouble: Trouble) -> Result<()> {
    Container::run(SMALL_LIMIT, |container| {
        let mut daemon = large_daemon()?;
        let sidecar = Sidecar::confined(container, &daemon)?;
        let writer = Sidecar::unconfined(&daemon)?;
        let probe = || {
            ensure!(http::get(sidecar.address, "/healthz")?.status == 200);
            Ok(())
        };
        let arrivals = Cell::new(0);
        let site = Site { container, sidecar: &sidecar, writer: &writer, mesh: Mesh::Up, clients: CLIENTS, arrivals };
        pace::repeat_beside(LEVEL_TIME, probe, || {
            for operation in operations::all(&site.store()?)? {
                let name = format!("{} {trouble:?}", operation.name());
                if is_selected(&name) {
                    run(&site, &operation, trouble, &mut daemon).context(name)?;
                }
            }
            Ok(())
        })
    })
}

/// Half of the clients don't read, and half of them send large requests. The trouble comes while they are served.
fn run(site: &Site, operation: &Operation, trouble: Trouble, daemon: &mut Daemon) -> Result<()> {
    site.store()?;
    for batch in 0..BATCHES {
        site.writer.insist("POST /values", &batch_of_values(batch, 1)?)?;
    }
    let plain = site.requests(operation, &[]);
    let large = site.requests(operation, &[Shape::Escapes]);
    let requests = plain.iter().cycle().zip(large.iter().cycle()).flat_map(<[_; 2]>::from);
    let mut subscriber = Subscriber::connect(site.sidecar)?;
    let mut crowd = Vec::new();
    for (number, request) in requests.take(CLIENTS).enumerate() {
        let conduct = if number < CLIENTS / 2 { Conduct::Finishes } else { Conduct::DoesNotRead };
        crowd.push(Caller::connect(site.sidecar, request, number, conduct)?);
    }
    pace::slow_round(&mut crowd)?;
    let mut advance = |crowd: &mut [Caller]| {
        site.advance(crowd, &mut subscriber, |_| false)?;
        site.container.ensure_within_limit()?;
        count::ensure_complete(site.sidecar)
    };
    match trouble {
        Trouble::Restart => {
            advance(&mut crowd)?;
            restart(daemon, &[])?;
            // Once this is answered, the sidecar's copy knows what the mesh has lost.
            site.writer.insist("PUT /values/restarted", &"1".into())?;
            wait::until_text("restarted", || list(site))?;
        }
        Trouble::StalledLink => {
            daemon.process.signal(Signal::STOP);
            let outcome = advance(&mut crowd);
            daemon.process.signal(Signal::CONT);
            outcome?;
        }
        Trouble::ReplacedPrefix => {
            advance(&mut crowd)?;
            let begun: Value =
                serde_json::from_slice(&site.writer.insist("POST /versions?prefix=k/*", &Bytes::new())?)?;
            let version = begun["version"].as_str().context("no version")?;
            site.writer.insist(&format!("PUT /values?prefix=k/*&version={version}"), &batch_of_values(BATCHES, 1)?)?;
        }
    }
    advance(&mut crowd)?;
    crowd.iter().try_for_each(Caller::check)
}

fn list(site: &Site) -> Result<String> {
    Ok(String::from_utf8(site.sidecar.call("GET /values?key=restarted", Bytes::new())?.body)?)
}
