//! Names pod templates in the saved state, whose size is limited.

use std::num::ParseIntError;

use serde::{Deserialize, Serialize};

use crate::target::{TemplateHash, short_hash};

/// The most templates that a rollout lists or judges.
pub(super) const MAX_TEMPLATES: usize = 500;

/// One pod template of one workload. Without a hash, it stands for all pods of the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Template {
    workload: u64,
    pub(super) hash: Option<TemplateHash>,
}

impl Template {
    /// `kind` is that of the pod's controller, and `hash` is the value of its label. Either may be empty.
    #[must_use]
    pub fn new(kind: &str, workload: &str, hash: &str) -> Self {
        Self { workload: short_hash(&format!("{kind}/{workload}")), hash: TemplateHash::of(hash) }
    }

    pub(super) fn workload(self) -> Self {
        Self { hash: None, ..self }
    }

    /// Whether `other` is another template of the same workload.
    pub(super) fn is_sibling_of(self, other: Self) -> bool {
        self.workload == other.workload && self != other
    }
}

impl From<Template> for String {
    fn from(Template { workload, hash }: Template) -> Self {
        match hash {
            Some(TemplateHash(hash)) => format!("{workload:x}-{hash:x}"),
            None => format!("{workload:x}"),
        }
    }
}

impl TryFrom<String> for Template {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let number = |digits| u64::from_str_radix(digits, 16);
        Ok(match text.split_once('-') {
            Some((workload, hash)) => Self { workload: number(workload)?, hash: Some(TemplateHash(number(hash)?)) },
            None => Self { workload: number(&text)?, hash: None },
        })
    }
}
