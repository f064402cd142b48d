//! Peers that know only each other's onion addresses.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use overlay_protocol::config::{Peer, Profile};
use overlay_tests::tor::Stream;
use overlay_tests::wait::{self, Poll};

use super::world::{FOURTH, NAMES, World, peer_sessions, run, subscribe, unreachable_peer, wait_for_peers};

/// Each daemon has a session with each of the others, over Tor and with the hybrid key exchange.
pub(crate) fn daemons_become_peers_by_onion_services(world: &World) -> Result<()> {
    for (_, daemon) in world.daemons() {
        wait_for_peers(daemon, 2)?;
    }
    for (name, daemon) in world.daemons() {
        let sessions = peer_sessions(daemon)?;
        let peers: BTreeSet<_> = sessions.iter().filter_map(|session| session["peer"].as_str()).collect();
        let others: BTreeSet<_> = NAMES.into_iter().filter(|other| *other != name).collect();
        ensure!(peers == others, "{name} has the peers {peers:?}");
        for session in &sessions {
            ensure!(session["transport"] == "tor" && session["group"] == "hybrid", "{name}: {session}");
        }
        ensure!(daemon.condition("transport")? == (true, String::new()), "{name}");
    }
    Ok(())
}

/// A message from each daemon, and one of 1 MiB.
pub(crate) fn messages_reach_every_daemon(world: &World) -> Result<()> {
    let subscribers = world
        .daemons()
        .map(|(name, daemon)| Ok((name, subscribe(daemon, "names", NAMES.len())?)))
        .collect::<Result<Vec<_>>>()?;
    for (name, daemon) in world.daemons() {
        run(daemon, &["pub", "names", name])?;
    }
    for (name, subscriber) in subscribers {
        let received: BTreeSet<String> = subscriber.lines(NAMES.len())?.into_iter().collect();
        ensure!(received.iter().eq(&NAMES), "{name} received {received:?}");
    }

    let folder = tempfile::tempdir()?;
    let file = folder.path().join("large");
    let large: Vec<u8> = (0..300_000_u32).flat_map(|n| n.to_le_bytes()).take(1 << 20).collect();
    fs::write(&file, &large)?;
    let mut daemons = world.daemons();
    let (_, publisher) = daemons.next().context("a daemon")?;
    let subscribers = daemons.map(|(_, daemon)| subscribe(daemon, "large", 1)).collect::<Result<Vec<_>>>()?;
    run(publisher, &["pub", "large", "--file", &file.to_string_lossy()])?;
    for subscriber in subscribers {
        ensure!(subscriber.finish()? == large);
    }
    Ok(())
}

/// The Tor client reports a separate circuit for each pair of a daemon and its peer.
pub(crate) fn each_peer_has_its_own_circuit(world: &World) -> Result<()> {
    let pairs = NAMES.len() * (NAMES.len() - 1) / 2;
    // Where both daemons dialed each other, one of the two sessions is closed.
    let streams: Vec<Stream> = wait::until("one connection for each pair of daemons", || {
        let streams = world.network.client().streams()?;
        Ok(if streams.len() == pairs { Poll::Ready(streams) } else { Poll::Pending(format!("{streams:#?}")) })
    })?;
    let circuits: BTreeSet<_> = streams.iter().map(|stream| &stream.circuit).collect();
    let isolations: BTreeSet<_> = streams.iter().map(|stream| &stream.isolation).collect();
    ensure!(circuits.len() == pairs && isolations.len() == pairs, "{streams:#?}");
    for stream in &streams {
        let peer: Peer = world.peer(&stream.isolation.0)?;
        ensure!(stream.target == peer.address, "{stream:?} does not lead to {}", peer.address);
    }
    Ok(())
}

/// A daemon that answers at the right onion address with another identity is no peer.
pub(crate) fn an_onion_address_proves_no_identity(world: &World) -> Result<()> {
    let expected = "spiffe://overlay.test/ns/test/overlaynode/other";
    let peer = Peer { name: "impostor".to_owned(), identity: expected.parse()?, ..world.peer(NAMES[0])? };
    let socks = world.network.client().socks.to_string();
    let daemon = world.start_daemon(Profile::Micronode, "dialer", vec![peer], |config| config.tor.socks = socks)?;
    wait::until("the identity to be rejected", || {
        let log = daemon.process.log();
        let is_reported = log.contains(&format!("expected {expected}"));
        Ok(if is_reported { Poll::Ready(()) } else { Poll::Pending(daemon.process.log_tail()) })
    })?;
    ensure!(peer_sessions(&daemon)?.is_empty());
    Ok(())
}

/// It is dialed at its old address until it is back. On both profiles.
pub(crate) fn a_killed_peer_rejoins(world: &World) -> Result<()> {
    for profile in [Profile::Micronode, Profile::Macronode] {
        let start_peer = || {
            let peers = vec![unreachable_peer("dialer")?];
            world.start_daemon(profile, FOURTH, peers, |config| config.tor.listen = Some(world.fourth))
        };
        let mut first = start_peer()?;
        let socks = world.network.client().socks.to_string();
        let peers = vec![world.fourth_peer()?];
        let dialer = world.start_daemon(profile, "dialer", peers, |config| config.tor.socks = socks)?;
        wait_for_peers(&dialer, 1)?;
        first.process.kill()?;
        wait_for_peers(&dialer, 0)?;
        let second = start_peer()?;
        wait_for_peers(&dialer, 1)?;
        let subscriber = subscribe(&second, "again", 1)?;
        run(&dialer, &["pub", "again", "hello"])?;
        ensure!(subscriber.lines(1)? == ["hello"]);
    }
    Ok(())
}
