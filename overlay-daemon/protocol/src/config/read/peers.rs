//! Parses the `[[peer]]` entries of a peers file.

use std::str::FromStr;

use super::formats::{Address, HOST_PORT, IDENTITY, NAME, Name, QUIC_NEEDS_HYBRID};
use super::table::{self, Errors, TomlTable};
use super::transports::check_onion;
use crate::config::peer_groups::{GROUPS_FORMAT, PLACEHOLDER};
use crate::config::{FORMAT, MAX_PEERS, Peer};
use crate::identity::SpiffeId;
use crate::transport::Transport;

/// The name, address and identity of a peer, as far as they are valid.
type Fields = (Option<Name>, Option<Address>, Option<SpiffeId>);

/// Parses the peers of the daemon `own`.
pub(super) fn parse(
    root: &mut TomlTable<'_, '_>,
    own: Option<&str>,
    may_use_quic: bool,
    e: &mut Errors<'_>,
) -> Vec<Peer> {
    let format = root.integer("format", FORMAT..=GROUPS_FORMAT, FORMAT, e);
    let mut list: Vec<Peer> = Vec::new();
    for mut t in root.tables("peer", MAX_PEERS, e) {
        let peers = fields(&mut t, format, e);
        let transport = t.choice("transport", &Transport::ALL, Transport::default(), e);
        if transport == Some(Transport::Quic) && !may_use_quic {
            let message = format!("must not be QUIC unless tls.key_exchange is RequireHybrid: {QUIC_NEEDS_HYBRID}");
            t.error("transport", message, e);
        }
        for (name, address, identity) in peers {
            if let (Some(Address(address)), Some(transport)) = (&address, transport) {
                check_onion(&t, address, transport, e);
            }
            let Some(Name(name)) = name else { continue };
            if let Some(message) = name_conflict(&name, own, &list) {
                t.error("name", message, e);
            }
            if let (Some(Address(address)), Some(identity), Some(transport)) = (address, identity, transport) {
                list.push(Peer { name, address, identity, transport });
            }
        }
        // TOML gives a line at the end of the file to the last table.
        for key in ["newcomers", "exclude_own_zone"] {
            t.refuse(key, "must come before the first [[peer]]", e);
        }
        t.finish(e);
        if list.len() > MAX_PEERS {
            root.error("peer", format!("must name at most {MAX_PEERS} peers, counting each ordinal"), e);
            break;
        }
    }
    list
}

/// Parses `newcomers`. Each is the daemon `own` or one of its `peers`.
pub(super) fn newcomers(
    root: &mut TomlTable<'_, '_>,
    own: Option<&str>,
    peers: &[Peer],
    e: &mut Errors<'_>,
) -> Vec<String> {
    let names = root.list("newcomers", 0..=MAX_PEERS + 1, Vec::new(), |value| table::parse::<String>(value, NAME), e);
    let names = names.unwrap_or_default();
    for name in &names {
        let is_known = own == Some(name) || peers.iter().any(|peer| peer.name == *name);
        if !is_known {
            root.error("newcomers", format!("must name only this daemon and its peers, but names {name:?}"), e);
        }
    }
    names
}

/// The peers of one entry: one, or one for each of its `ordinals`, up to the first that is invalid.
fn fields(t: &mut TomlTable<'_, '_>, format: Option<u32>, e: &mut Errors<'_>) -> Vec<Fields> {
    let ordinals = t.optional_list("ordinals", 1..=MAX_PEERS, |value| table::integer(value, &(0..=u32::MAX)), e);
    if ordinals == Some(None) {
        let name = t.parsed("name", NAME, None, e);
        return vec![(name, t.parsed("address", HOST_PORT, None, e), t.parsed("identity", IDENTITY, None, e))];
    }
    if format == Some(FORMAT) {
        t.error("ordinals", format!("needs format = {GROUPS_FORMAT}"), e);
    }
    let [stem, address, identity] = [("name", NAME), ("address", HOST_PORT), ("identity", IDENTITY)]
        .map(|(key, shape)| t.parsed::<String>(key, shape, None, e));
    let peer = |ordinal: u32| {
        let Name(name) = checked(t, "name", NAME, &format!("{}-{ordinal}", stem.as_ref()?), e)?;
        let expand = |template: &Option<String>| Some(template.as_ref()?.replacen(PLACEHOLDER, &name, 1));
        let address = expand(&address).and_then(|text| checked(t, "address", HOST_PORT, &text, e));
        let identity = expand(&identity).and_then(|text| checked(t, "identity", IDENTITY, &text, e));
        (address.is_some() && identity.is_some()).then_some((Some(Name(name)), address, identity))
    };
    ordinals.flatten().into_iter().flatten().map_while(peer).collect()
}

/// Parses what the field `key` is for one ordinal.
fn checked<T: FromStr>(t: &TomlTable<'_, '_>, key: &str, shape: &str, text: &str, e: &mut Errors<'_>) -> Option<T> {
    text.parse().map_err(|_| t.error(key, format!("must be {shape}, is {text:?}"), e)).ok()
}

fn name_conflict(name: &str, own: Option<&str>, others: &[Peer]) -> Option<&'static str> {
    match name {
        "other" => Some("must not be \"other\": metrics use that name for all other sessions"),
        _ if own == Some(name) => Some("must not be this daemon's own name"),
        _ if others.iter().any(|other| other.name == name) => Some("must differ from the names of other peers"),
        _ => None,
    }
}
