//! Warns of entries of `values.write` with which a client can change the files or rollouts of others.

use std::collections::BTreeSet;

use overlay_protocol::grant::{REPORT_PREFIX, is_target};
use overlay_protocol::identity::TopicFilter;

use super::clients::{SidecarUser, application_below, report_right, sidecar_users};
use super::files::{config_maps, has_files};
use crate::resource::{OverlayNode, Warning, WarningKind};

/// The size of the status is limited. Further warnings appear when these are dealt with.
const MAX_WARNINGS: usize = 16;

/// A client or an application, with what the spec lets it write.
struct Holder<'a> {
    title: String,
    application: Option<String>,
    write: &'a [TopicFilter],
}

/// The keys of an application's reports.
struct Reports {
    application: String,
    keys: TopicFilter,
}

/// A warning for each such entry.
pub(super) fn write_warnings(node: &OverlayNode) -> BTreeSet<Warning> {
    let reports = reports(node);
    let mut warnings = BTreeSet::new();
    for holder in holders(node) {
        for right in holder.write {
            warnings.extend(nested_reports(node, right).or_else(|| foreign_keys(node, &reports, &holder, right)));
            if warnings.len() == MAX_WARNINGS {
                return warnings;
            }
        }
    }
    warnings
}

fn holders(node: &OverlayNode) -> Vec<Holder<'_>> {
    let mut holders = Vec::new();
    for client in &node.spec.auth.clients {
        let title = format!("the client {}", client.name);
        holders.push(Holder { title, application: None, write: &client.permissions.values.write });
    }
    let Some(sidecar) = &node.spec.sidecar else { return holders };
    for user in sidecar_users(node) {
        let title = user.name().map_or("spec.sidecar".to_owned(), |name| format!("the application {name}"));
        let permissions = user.application.map_or(&sidecar.permissions, |entry| &entry.permissions);
        holders.push(Holder { title, application: user.name(), write: &permissions.values.write });
    }
    holders
}

fn reports(node: &OverlayNode) -> Vec<Reports> {
    let with_files = sidecar_users(node).filter(|user| !user.files().is_empty()).filter_map(SidecarUser::name);
    let reports = with_files.filter_map(|application| {
        let keys = report_right(node, &application).parse().ok()?;
        Some(Reports { application, keys })
    });
    reports.collect()
}

/// The operator narrows the rights that it adds for `files`, but leaves those in the spec as they are.
fn nested_reports(node: &OverlayNode, right: &TopicFilter) -> Option<Warning> {
    let name = right.as_str().strip_prefix(REPORT_PREFIX)?.strip_suffix("/*")?;
    let other = application_below(node, name)?;
    let narrow = overlay_files::narrow_report_right(name);
    Some(Warning::new(
        WarningKind::DoubtfulSpec,
        format!("values.write has {right}, which includes the reports of the application {other}"),
        format!("write {narrow}"),
    ))
}

/// Names one example of each kind of key that `right` should not include.
fn foreign_keys(node: &OverlayNode, reports: &[Reports], holder: &Holder<'_>, right: &TopicFilter) -> Option<Warning> {
    let overlaps = |keys: &TopicFilter| right.covers(keys) || keys.covers(right);
    let mut dangers = Vec::new();
    if let Some(key) = config_maps(node).iter().filter_map(|source| source.target()).find(|key| overlaps(key)) {
        dangers.push(format!("overwrite the ConfigMap in {key}"));
    }
    let mut of_others = reports.iter().filter(|reports| holder.application.as_ref() != Some(&reports.application));
    if let Some(Reports { application, .. }) = of_others.find(|reports| overlaps(&reports.keys)) {
        dangers.push(format!("forge the reports of the application {application}, which decide rollouts"));
    }
    if is_target(right.as_str()) && has_files(node) {
        dangers.push("choose the files that pods get, past any rollout".to_owned());
    }
    (!dangers.is_empty()).then(|| {
        let dangers = dangers.join(" and ");
        let problem = format!("values.write of {} has {right}, which lets it {dangers}", holder.title);
        Warning::new(WarningKind::DoubtfulSpec, problem, "list only its own keys")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn messages(node: &OverlayNode) -> BTreeSet<String> {
        write_warnings(node).iter().map(Warning::to_string).collect()
    }

    #[test]
    fn a_right_that_reaches_the_files_of_others_is_named_for_every_kind_of_holder() {
        for (right, expected) in [
            ("*", Some("conf/shop and forge the reports of the application shop")),
            ("conf/*", Some("ConfigMap in conf/shop:")),
            ("flags/one", Some("ConfigMap in flags/*:")),
            (".overlay/*", Some("it forge the reports")),
            (".overlay/reports/shop/pod/*", Some("it forge the reports")),
            (".overlay/targets/*", Some("past any rollout")),
            (".overlay/reports/blog/*", None),
            ("conf/shop/*", None),
        ] {
            let values = json!({ "write": [right] });
            let own = json!({ "write": [".overlay/reports/shop/*"] });
            let spec = json!({
                "values": { "configMaps": [{ "name": "a", "key": "conf/shop" }, { "name": "b", "keys": "flags/*" }] },
                "auth": { "clients": [{ "name": "ci", "values": values }] },
                "sidecar": { "values": values, "applications": [
                    { "serviceAccount": "shop", "values": own, "files": [{ "key": "conf/shop" }] },
                    { "serviceAccount": "blog", "values": values },
                ] },
            });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
            assert_eq!(found.len(), if expected.is_some() { 3 } else { 0 }, "{right}: {found:?}");
            assert!(expected.is_none_or(|text| found.iter().all(|warning| warning.contains(text))), "{found:?}");
        }
    }

    #[test]
    fn a_mesh_without_files_may_allow_all_keys() {
        let spec = json!({ "sidecar": { "values": { "write": ["*"] } } });
        assert!(messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap())).is_empty());
    }

    #[test]
    fn a_right_to_report_must_not_include_another_application() {
        for (right, expected) in [("billing/*", 1), ("billing//*", 0), ("bill/*", 0), ("billing/audit/*", 0)] {
            let spec = json!({ "sidecar": { "applications": [
                { "serviceAccount": "billing", "values": { "write": [format!("{REPORT_PREFIX}{right}")] } },
                { "namespace": "billing", "serviceAccount": "audit" },
            ] } });
            let found = messages(&OverlayNode::new("mesh", serde_json::from_value(spec).unwrap()));
            assert_eq!(found.len(), expected, "{right}: {found:?}");
        }
    }
}
