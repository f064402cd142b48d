//! `token create --topics --actions`: tokens of version 1, for clients and daemons that read no other.

use overlay_protocol::grant::{Claims, LOCAL_SUBJECT, Version1Action, Version1Claims};
use overlay_protocol::identity::SpiffeId;

use super::args::{ActionName, CreateArgs};
use super::error::{TokenError, option};
use crate::build::names;

impl From<ActionName> for Version1Action {
    fn from(name: ActionName) -> Self {
        match name {
            ActionName::Publish => Self::Publish,
            ActionName::Subscribe => Self::Subscribe,
            ActionName::Get => Self::Get,
            ActionName::Put => Self::Put,
            ActionName::Admin => Self::Admin,
        }
    }
}

/// The claims of a token that allows `args.actions` on `args.topics`.
pub(super) fn claims(args: &CreateArgs, common: Claims) -> Result<Version1Claims, TokenError> {
    let Claims { aud, sub, tenants, values, nbf, exp, .. } = common;
    let mut actions: Vec<Version1Action> = args.actions.iter().copied().map(Version1Action::from).collect();
    actions.sort_unstable();
    actions.dedup();
    if sub != LOCAL_SUBJECT && actions.contains(&Version1Action::Admin) {
        let message = "admin is only possible on the Unix socket: leave out --client and --principal";
        return Err(option("--actions", message));
    }
    Ok(Version1Claims { aud, sub, tenants, topics: args.topics.clone(), actions, values, nbf, exp })
}

/// The identity of the client `name` in the namespace of `mesh`, whether the OverlayNode lists it or not.
pub(super) fn client_identity(mesh: &SpiffeId, name: &str) -> Result<SpiffeId, TokenError> {
    let id = names::namespace_client_identity(mesh, name);
    id.map_err(|_| option("--client", format!("{name}: must be letters, digits, '-', '_' and '.'")))
}
