//! Collects how the values of an input differ from what it seems to mean.

use std::collections::BTreeMap;

use overlay_client::Topic;

/// So many keys are named for each cause. The others are counted.
const MAX_NAMED_KEYS: usize = 10;

/// The keys that each cause concerns.
#[derive(Default)]
pub(super) struct Remarks(BTreeMap<&'static str, Keys>);

#[derive(Default)]
struct Keys {
    named: Vec<String>,
    unnamed: usize,
}

impl Remarks {
    pub(super) fn add(&mut self, key: &Topic, cause: &'static str) {
        let keys = self.0.entry(cause).or_default();
        if keys.named.len() < MAX_NAMED_KEYS {
            keys.named.push(format!("{:?}", key.as_str()));
        } else {
            keys.unnamed += 1;
        }
    }

    /// A sentence for each cause.
    pub(super) fn into_warnings(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|(cause, Keys { named, unnamed })| match unnamed {
            0 => format!("{}: {cause}", named.join(", ")),
            _ => format!("{} and {unnamed} more: {cause}", named.join(", ")),
        })
    }
}
