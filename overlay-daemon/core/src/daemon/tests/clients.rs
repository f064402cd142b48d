//! Which clients a daemon accepts.

use super::sim::Sim;
use super::*;

fn client(name: &str) -> SpiffeId {
    format!("spiffe://example.org/ns/a/client/{name}").parse().unwrap()
}

fn connect(sim: &mut Sim, identity: SpiffeId) -> (SessionId, u16) {
    let id = sim.client_as(0, Principal::Certificate(identity), &Hello::default());
    sim.run(5);
    (id, sim.client_frames(0, id)[0].code)
}

#[test]
fn only_listed_clients_are_accepted() {
    let mut sim = Sim::with(1, |config| config.overlay.clients = Some(vec![client("a")]));
    assert_eq!(connect(&mut sim, client("a")).1, 200);
    assert_eq!(connect(&mut sim, client("b")).1, 403);
    let daemon = "spiffe://example.org/ns/a/overlaynode/other".parse().unwrap();
    assert_eq!(connect(&mut sim, daemon).1, 200, "the list is about clients");
    sim.configure(|config| config.overlay.clients = None);
    assert_eq!(connect(&mut sim, client("b")).1, 200, "without a list, every client is accepted");
}

/// P-4: whoever is taken off the list loses its session at once, with all its streams.
#[test]
fn a_removed_client_loses_its_session() {
    let mut sim = Sim::with(1, |config| config.overlay.clients = Some(vec![client("a"), client("b")]));
    let (kept, _) = connect(&mut sim, client("a"));
    let (removed, _) = connect(&mut sim, client("b"));
    sim.configure(|config| config.overlay.clients = Some(vec![client("a")]));
    sim.run(5);
    let daemon = &sim.daemons[0];
    assert!(daemon.cx.sessions.get(kept).is_some() && daemon.cx.sessions.get(removed).is_none());
    assert_eq!(sim.rejected(0, Reason::Auth), 1);
    assert_eq!(connect(&mut sim, client("b")).1, 403);
}
