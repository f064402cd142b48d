//! Names the entries of ConfigMaps that readers would not get as they were meant. Performs no I/O.
//!
//! With `keys`, each entry becomes a value. A flag such as `False` is then only bytes, and so is a `.json` entry that
//! doesn't parse. Both are written all the same, since a program may read them as text or as files.

use std::collections::BTreeMap;

use overlay_api::resource::{Finding, FindingKind};
use overlay_api::short_list::short_list;

use crate::files::observed::Observed;
use crate::files::plan::Plan;

/// The size of the status is limited. Further causes appear when these are dealt with.
const MAX_CAUSES: usize = 8;
const MAX_NAMES_OF_CAUSE: usize = 8;

/// One finding for all ConfigMaps. Until each has been tried, as just after a change of the leader, `previous` stays.
pub(super) fn finding(plan: &Plan, observed: &Observed, previous: Option<&Finding>) -> Option<Finding> {
    let mut problems = Vec::new();
    for config_map in plan.config_maps.iter().filter(|config_map| config_map.destination.prefix().is_some()) {
        let source = observed.sources.get(&config_map.destination).filter(|source| source.has_tried());
        let Some(source) = source else { return previous.cloned() };
        let mut names_by_cause = BTreeMap::<&str, Vec<&str>>::new();
        for (name, cause) in source.written.iter().flat_map(|written| &written.doubtful_entries) {
            names_by_cause.entry(cause).or_default().push(name);
        }
        for (cause, names) in names_by_cause {
            let names = short_list(&names, MAX_NAMES_OF_CAUSE);
            problems.push(format!("{names} in ConfigMap {} ({cause})", config_map.name));
        }
    }
    problems.truncate(MAX_CAUSES);
    (!problems.is_empty()).then(|| Finding {
        kind: FindingKind::DoubtfulEntries,
        problem: format!("programs may misread {}", problems.join("; ")),
        remedy: Some("correct or rename these entries".to_owned()),
    })
}
