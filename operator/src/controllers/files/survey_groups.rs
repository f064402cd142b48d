//! Splits the keys that pods follow into groups, one for each survey. Performs no I/O.
//!
//! A *survey* watches some keys in the mesh, and the pods' reports about them. Its watch and its token each name all
//! these keys, and both are limited in size.

use overlay_client::TopicFilter;

use super::plan::Plan;

/// The most followed keys in one group. A key with a rollout adds a second key, for its new
/// version. A watch of the mesh has at most 64 filters, and the reports need one, which leaves 31 pairs.
const MAX_SURVEYED_KEYS: usize = 31;
/// The most bytes that the keys of a survey take in its token, whose size is limited.
const MAX_SURVEYED_BYTES: usize = 600;

/// Returns the keys of each survey. Most meshes need only one.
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

fn has_capacity(plan: &Plan, survey: &[TopicFilter], next: &TopicFilter) -> bool {
    // The token has the keys as a JSON array. Only the user's key may need escapes.
    const QUOTES: usize = 2;
    const COMMA: usize = 1;
    let json_bytes = |key: &TopicFilter| {
        let new_version_bytes = plan.new_version_key(key).map_or(0, |key| key.as_str().len() + QUOTES + COMMA);
        serde_json::json!(key).to_string().len() + COMMA + new_version_bytes
    };
    let bytes: usize = survey.iter().chain([next]).map(json_bytes).sum();
    survey.len() < MAX_SURVEYED_KEYS && bytes <= MAX_SURVEYED_BYTES
}
