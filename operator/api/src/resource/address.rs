//! Schemas of `HOST:PORT` addresses.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

/// `HOST:PORT` as the daemon parses it, escaped for a string literal in CEL.
const HOST_PORT: &str = r"^([A-Za-z0-9._-]{1,253}|\\[[0-9A-Fa-f:.]{2,45}\\]):([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])$";
/// The address of an onion service, of any version.
pub(super) const ONION: &str = "[.][oO][nN][iI][oO][nN][.]?:";
/// The address of an onion service of version 3.
const ONION_V3: &str = "(^|[.])[a-z2-7]{55}d[.]onion:";

/// The address of a peer.
pub(super) fn peer(_: &mut SchemaGenerator) -> Schema {
    host_port(json!({
        "rule": format!("!self.matches('{ONION}') || self.matches('{ONION_V3}')"),
        "message": "must be a version 3 onion address: 56 characters of a-z and 2-7 before .onion, the last one a d",
    }))
}

/// The address of a SOCKS proxy.
pub(super) fn socks_proxy(_: &mut SchemaGenerator) -> Schema {
    host_port(json!({
        "rule": format!("!self.matches('{ONION}')"),
        "message": "must be the address of a SOCKS5 proxy, not an onion address",
    }))
}

fn host_port(rule: Value) -> Schema {
    json_schema!({
        "type": "string", "minLength": 3, "maxLength": 259,
        "x-kubernetes-validations": [
            {
                "rule": format!("self.matches('{HOST_PORT}')"),
                "message": "must be HOST:PORT, with an IPv6 address in brackets",
            },
            rule,
        ],
    })
}
