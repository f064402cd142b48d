//! Splits the keys that pods follow into groups, one for each survey. Performs no I/O.
//!
//! The operator issues a token for each survey, a JWT that permits reading these keys. The watch and the token each
//! name all the keys, and both are limited in size.
//!
//! A key with a rollout counts as a pair, because the same survey watches the key of its new version.

use overlay_client::TopicFilter;

use super::plan::Plan;

/// The most followed keys in one group. A watch of the mesh has at most 64 filters. The prefix of the reports needs
/// one, which leaves enough for 31 pairs.
const MAX_SURVEYED_KEYS: usize = 31;
/// The most bytes that the keys of a survey take in its token. A daemon rejects a token of more than 2,048 bytes,
/// which includes the other claims, the signature and the base64 encoding.
const MAX_SURVEYED_BYTES: usize = 600;

/// Returns the keys of each survey. Most meshes need only one. The second key of a pair is not listed:
/// `bridge.rs` adds it.
pub(super) fn split(plan: &Plan) -> Vec<Vec<TopicFilter>> {
    let mut surveys: Vec<Vec<TopicFilter>> = Vec::new();
    for key in plan.followed_keys() {
        match surveys.last_mut() {
            Some(survey) if has_capacity(plan, survey, key) => survey.push(key.clone()),
            _ => surveys.push(vec![key.clone()]),
        }
    }
    surveys
}

/// Whether `survey` stays within both limits if `next` is added.
fn has_capacity(plan: &Plan, survey: &[TopicFilter], next: &TopicFilter) -> bool {
    // The token has the keys as a JSON array. The user's key may need escapes, so it is serialized to get its length.
    // The key of the new version needs none: it consists of fixed text and a hash.
    const QUOTES: usize = 2;
    const COMMA: usize = 1;
    let json_bytes = |key: &TopicFilter| {
        let new_version_bytes = plan.new_version_key(key).map_or(0, |key| key.as_str().len() + QUOTES + COMMA);
        serde_json::json!(key).to_string().len() + COMMA + new_version_bytes
    };
    let bytes: usize = survey.iter().chain([next]).map(json_bytes).sum();
    survey.len() < MAX_SURVEYED_KEYS && bytes <= MAX_SURVEYED_BYTES
}
