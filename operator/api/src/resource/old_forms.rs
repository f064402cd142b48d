//! Reads the statuses that earlier operators have stored.
//!
//! [`convert`] runs whenever a status is parsed, so that all other code sees only today's form. The chart's admission
//! policy reads the raw status, and has its own rules in `_pending.tpl`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::availability::DaemonLoss;
use super::file_status::MessageKind;
use super::files::FileMount;
use super::findings::{Finding, FindingKind};
use super::status::{ApplicationFiles, OverlayNodeStatus, UNOBSERVED};
use super::versions::minor_version;
use super::warning::{Warning, WarningKind};

/// The first version that writes `status.findings`.
const FIRST_WITH_FINDINGS: (u32, u32) = (0, 12);
/// The first version that writes the kinds of warnings and messages.
const FIRST_WITH_KINDS: (u32, u32) = (0, 13);
/// A part of the message about a failed lookup, up to version 0.12.
const LOOKUP_FAILED: &str = "the operator's DNS lookup of the mesh's Services fails";
/// What follows the pod's name in the warning about its memory limit, up to version 0.12.
const LOW_MEMORY_LIMIT: &str = " has a memory limit of ";
/// How the message of a partition begins in the condition `Degraded`, up to version 0.11.
const PARTITION_HEADLINE: &str = "the mesh is partitioned";
/// How the other findings begin, up to version 0.11. Each is a warning, or a part of the condition `ValuesReady`.
const HEADLINES: [(FindingKind, &str); 10] = [
    (FindingKind::LinksMissing, "links are missing"),
    (FindingKind::DaemonsLagging, "daemons lag"),
    (FindingKind::GossipThrottled, "publishers are throttled"),
    (FindingKind::ZoneWeakness, "the mesh would not survive the loss of a zone"),
    (FindingKind::ZoneProtectionEnded, "the mesh no longer survives the loss of a zone"),
    (FindingKind::ValuesFull, "the room for values is full"),
    (FindingKind::WrongClock, "a daemon refuses values"),
    (FindingKind::SourceUnknown, "a prefix of spec.values.sources"),
    (FindingKind::ContentLost, "the content of a large value is lost"),
    (FindingKind::ValuesLost, "values that were written before"),
];

impl Serialize for OverlayNodeStatus {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

/// Every reader gets today's form, whichever operator has written the status.
impl<'de> Deserialize<'de> for OverlayNodeStatus {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut status = Self::deserialize(deserializer)?;
        convert(&mut status);
        Ok(status)
    }
}

/// Fills in the members that the writer of `status` did not have.
fn convert(status: &mut OverlayNodeStatus) {
    if status.is_placeholder() {
        return;
    }
    infer_applied_generation(status);
    infer_loss(status);
    let writer = status.versions.as_ref().and_then(|versions| minor_version(&versions.operator));
    if status.findings.is_empty() && writer.is_none_or(|writer| writer < FIRST_WITH_FINDINGS) {
        status.findings = findings_in_messages(status);
    }
    if writer.is_none_or(|writer| writer < FIRST_WITH_KINDS) {
        infer_message_kinds(status);
    }
    infer_warning_details(status);
}

fn infer_applied_generation(status: &mut OverlayNodeStatus) {
    // Before 0.6, an operator copies the generation of the CRD's default status.
    status.applied_generation.take_if(|generation| *generation == UNOBSERVED);
    // Version 0.1 only says which generation it has seen. It is the only one that writes no `versions`.
    if status.applied_generation.is_none() && status.versions.is_none() && !status.is("Stalled") {
        status.applied_generation = status.observed_generation;
    }
}

/// Before 0.9, only the condition `Degraded` reports a loss, and no operator counts the established daemons.
fn infer_loss(status: &mut OverlayNodeStatus) {
    if status.established_replicas.is_some() {
        return;
    }
    let degraded = status.condition("Degraded");
    let has_loss = degraded.is_some_and(|degraded| degraded.status == "True" && degraded.reason != "Partitioned");
    if has_loss {
        status.loss = Some(DaemonLoss { pods: Vec::new(), spec_was_ready: true });
    }
    if has_loss || status.is("Ready") {
        status.established_replicas = Some(status.replicas);
    }
}

/// Up to 0.11, a status has its findings only as messages.
fn findings_in_messages(status: &OverlayNodeStatus) -> Vec<Finding> {
    let message_of = |kind| status.condition(kind).map_or("", |condition| condition.message.as_str());
    let mut findings = Vec::new();
    // A partition follows the message about lost daemons, if there is one.
    let degraded = message_of("Degraded");
    let later_parts = degraded.match_indices("; ").filter_map(|(at, separator)| degraded.get(at + separator.len()..));
    if let Some(message) = [degraded].into_iter().chain(later_parts).find(|part| part.starts_with(PARTITION_HEADLINE)) {
        findings.push(finding(FindingKind::Partitioned, message));
    }
    let messages = status.warnings.iter().map(String::as_str).chain(message_of("ValuesReady").split("; "));
    for (kind, headline) in HEADLINES {
        if let Some(message) = messages.clone().find(|message| message.starts_with(headline)) {
            findings.push(finding(kind, message));
        }
    }
    findings
}

fn finding(kind: FindingKind, message: &str) -> Finding {
    let Warning { problem, remedy, .. } = warning(message);
    Finding { kind, problem, remedy }
}

/// Up to 0.12, only the words of a message show a failed lookup.
fn infer_message_kinds(status: &mut OverlayNodeStatus) {
    let of_config_maps = status.config_maps.iter_mut().map(|item| (&item.message, &mut item.message_kind));
    let of_files = status.files.iter_mut().map(|item| (&item.message, &mut item.message_kind));
    for (message, kind) in of_config_maps.chain(of_files) {
        if message.as_ref().is_some_and(|message| message.contains(LOOKUP_FAILED)) {
            *kind = Some(MessageKind::LookupFailed);
        }
    }
}

/// Up to 0.12, a status has its warnings only as messages. So has one that is stored under the CRD of 0.12.
fn infer_warning_details(status: &mut OverlayNodeStatus) {
    if status.warning_details.is_empty() {
        let of_findings: Vec<String> = status.findings.iter().map(Finding::to_string).collect();
        let others = status.warnings.iter().filter(|message| !of_findings.contains(message));
        status.warning_details = others.map(|message| warning(message)).collect();
    }
    for file in status.files.iter_mut().filter(|file| file.warning_details.is_empty()) {
        file.warning_details = file.warnings.iter().map(|message| warning(message)).collect();
    }
}

/// The remedy is what follows the last colon. Only one kind matters to any reader.
fn warning(message: &str) -> Warning {
    let kind = if message.contains(LOW_MEMORY_LIMIT) { WarningKind::LowMemoryLimit } else { WarningKind::Unknown };
    match message.rsplit_once(": ") {
        Some((problem, remedy)) => Warning::new(kind, problem, remedy),
        None => Warning::without_remedy(kind, message),
    }
}

impl OverlayNodeStatus {
    /// Removes the members that the CRD of 0.12 lacks. The messages still say everything.
    pub fn remove_kinds(&mut self) {
        self.warning_details.clear();
        for config_map in &mut self.config_maps {
            config_map.message_kind = None;
        }
        for file in &mut self.files {
            file.message_kind = None;
            file.warning_details.clear();
        }
    }
}

impl ApplicationFiles {
    /// The list of files that was last applied. None if an operator before 0.6 has applied it: those don't record the
    /// list, and [`convert`] can't restore it from the rest of the status.
    pub(crate) fn recorded_list(&self) -> Option<&[FileMount]> {
        (!self.spec.is_empty()).then_some(&self.spec)
    }
}

#[cfg(test)]
mod tests;
