//! Parses `[[application]]`.

use super::formats::CLIENT;
use super::table::{Errors, TomlTable};
use crate::application::ApplicationName;
use crate::config::{Application, MAX_APPLICATIONS, Overlay, bounds};
use crate::identity::SpiffeId;

pub(super) fn parse(root: &mut TomlTable<'_, '_>, overlay: Option<&Overlay>, e: &mut Errors<'_>) -> Vec<Application> {
    let mut list: Vec<Application> = Vec::new();
    let mut reserved = 0_u32;
    for mut t in root.tables("application", MAX_APPLICATIONS, e) {
        let name: Option<ApplicationName> = t.parsed("name", ApplicationName::SHAPE, None, e);
        let identity: Option<SpiffeId> = t.parsed("identity", CLIENT, None, e);
        let rps = t.integer("rps", bounds::RATE.range(), 0, e).filter(|rps| *rps > 0);
        if list.iter().any(|other| Some(&other.name) == name.as_ref()) {
            t.error("name", "must differ from the names of other applications", e);
        }
        match &identity {
            Some(identity) if !identity.is_client() => t.error("identity", format!("must be {CLIENT}"), e),
            Some(identity) if list.iter().any(|other| other.identity == *identity) => {
                t.error("identity", "must differ from the identities of other applications", e);
            }
            Some(identity) if overlay.is_some_and(|overlay| !overlay.accepts(identity)) => {
                t.error("identity", "must be listed in overlay.clients too", e);
            }
            Some(_) | None => {}
        }
        reserved = reserved.saturating_add(rps.unwrap_or(0));
        if let Some(total) = overlay.map(|overlay| overlay.rps).filter(|total| rps.is_some() && reserved >= *total) {
            let message =
                format!("must be less than overlay.rps ({total}) for all applications together, is {reserved}");
            t.error("rps", message, e);
        }
        t.finish(e);
        list.extend(name.zip(identity).map(|(name, identity)| Application { name, identity, rps }));
    }
    list
}
