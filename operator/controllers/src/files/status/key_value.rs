//! Decides whether the mesh shows the version that a key should have. Performs no I/O.
//!
//! `overlay-operator wait` relies on one rule: if the status says that a version of a ConfigMap is written, the counts
//! of its keys are about that version.
//!
//! The survey sees a write a little late. Just after an edit, for example, it still shows that all pods have applied
//! the key, but that is about the old version. So no report counts until the survey shows the written version.

use overlay_client::TopicFilter;
use overlay_files::status::KeyStatus;
use overlay_protocol::counts::Cause;

use crate::files::observed::Observed;
use crate::files::plan::{Plan, PlannedConfigMap};

/// The message "no daemon answers", for a key about which the survey has no result yet.
///
/// A survey whose watch times out has a doubt with the same words. So when another operator becomes the leader and
/// starts without results, the status of an unreachable mesh does not change.
pub(super) const NO_ANSWER: &str = Cause::Disconnected.detail();

/// The value of a key, as far as the operator knows it.
pub(super) enum KeyValue<'a> {
    /// The key has the right version.
    Present(&'a KeyStatus),
    /// The key has no value, for this reason. Applications for which the key is optional then have nothing to apply.
    Absent(String),
    /// The key may not have the right version, for this reason.
    Unsure(String),
}

impl<'a> KeyValue<'a> {
    /// The value and the pods' reports about it, if the key has the right version.
    pub(super) fn present(&self) -> Option<&'a KeyStatus> {
        match self {
            Self::Present(surveyed) => Some(*surveyed),
            Self::Absent(_) | Self::Unsure(_) => None,
        }
    }

    /// Why the key may not be applied, whatever the pods report. Even a present value may not be current.
    pub(super) fn doubt(&self) -> Option<String> {
        match self {
            Self::Present(surveyed) => surveyed.doubt.clone(),
            Self::Absent(reason) | Self::Unsure(reason) => Some(reason.clone()),
        }
    }
}

/// Classifies the value of `key`, which pods follow.
pub(super) fn key_value<'a>(plan: &Plan, key: &TopicFilter, observed: &'a Observed) -> KeyValue<'a> {
    let Some(surveyed) = observed.keys.get(key) else { return KeyValue::Unsure(NO_ANSWER.to_owned()) };

    // If the operator has written the key from a ConfigMap, the survey must show exactly that write.
    let config_map = plan.config_maps.iter().find(|config_map| config_map.destination.covers(key));
    let written = config_map.and_then(|config_map| observed.sources.get(&config_map.destination)?.written.as_ref());
    if let (Some(PlannedConfigMap { name, .. }), Some(written)) = (config_map, written) {
        // Under a prefix, pods may follow a key that was not written.
        let Some(expected) = written.contents.get(key.as_str()) else {
            return KeyValue::Absent(format!("ConfigMap {name} has no entry for this key"));
        };
        // The survey still shows the write that the operator's write has replaced. Hashes can't reveal that, because
        // the operator may have written the same files again.
        if written.is_ahead_of(key, surveyed) {
            return KeyValue::Unsure(format!("ConfigMap {name} has only just been written"));
        }
        // The key has another value, or none. A doubt of the survey may explain that. Otherwise, suspect another
        // writer.
        if surveyed.content.as_ref() != Some(expected) {
            let other =
                || format!("the key does not have the content of ConfigMap {name}: somebody else may have set it");
            return KeyValue::Unsure(surveyed.doubt.clone().unwrap_or_else(other));
        }
    }
    // Either the key has the operator's write, or the operator has not written it and any value is right. A missing
    // value counts as absent only if the survey has no doubt.
    match (&surveyed.content, &surveyed.doubt) {
        (Some(_), _) => KeyValue::Present(surveyed),
        (None, Some(doubt)) => KeyValue::Unsure(doubt.clone()),
        (None, None) => KeyValue::Absent("the key has no value".to_owned()),
    }
}
