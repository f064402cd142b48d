//! What the operator saves about a rollout, and what the user's ConfigMap does to it.

use std::collections::BTreeSet;

use overlay_client::ObjectName;
use serde::{Deserialize, Serialize};

use super::facts::Request;
use super::template::Template;
use super::trial::Trial;
use crate::target::{NewTemplates, NewVersion, Target, TemplateList};

/// The version of [`State`]. Members may be added without a new one.
const FORMAT: u32 = 1;
const MAX_SKIPS: usize = 16;

/// All that a new leader needs to go on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    format: u32,
    pub(super) stable: ObjectName,
    /// The last values of the annotation that skips. One that Git puts back in place of one from kubectl does nothing.
    skips: Vec<ObjectName>,
    retry: Option<ObjectName>,
    /// None while the ConfigMap has the stable version.
    pub(super) trial: Option<Trial>,
    /// The templates whose pods start with the stable version. None if all do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) listed: Option<BTreeSet<Template>>,
}

/// A later operator has written the state in a format that this operator does not know.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the state of its rollout has the format {0}, which needs a later operator")]
pub struct LaterFormat(u32);

impl State {
    /// The state in which this version is stable, and the present annotations of `request` are old.
    #[must_use]
    pub fn new(stable: ObjectName, request: &Request) -> Self {
        Self {
            format: FORMAT,
            stable,
            skips: Vec::from_iter(request.skip),
            retry: request.retry,
            trial: None,
            listed: None,
        }
    }

    /// Reads the JSON of a state. None if it is damaged.
    ///
    /// # Errors
    /// It has a later format.
    pub fn decode(text: &str) -> Result<Option<Self>, LaterFormat> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        match serde_json::from_str(text) {
            Ok(Head { format }) if format > FORMAT => Err(LaterFormat(format)),
            _ => Ok(serde_json::from_str(text).ok()),
        }
    }

    /// The version that the key and the stable copy have.
    #[must_use]
    pub fn stable(&self) -> ObjectName {
        self.stable
    }

    /// Changes whenever the key is to be written again. Each write gives a refused version another attempt.
    #[must_use]
    pub fn stamp(&self) -> String {
        [Some(self.stable), self.skips.last().copied(), self.retry].iter().flatten().map(ToString::to_string).collect()
    }

    /// The version that is being tried, or has failed.
    #[must_use]
    pub fn new_version(&self) -> Option<ObjectName> {
        self.trial.as_ref().map(|trial| trial.content)
    }

    /// The version that was rolled back.
    #[must_use]
    pub fn failed(&self) -> Option<ObjectName> {
        self.trial.as_ref().filter(|trial| trial.rollback.is_some()).map(|trial| trial.content)
    }

    /// What pods read at their start. None if all pods start with the stable version.
    #[must_use]
    pub fn template_list(&self) -> Option<TemplateList> {
        let listed = self.listed.as_ref()?.iter().filter_map(|template| template.hash).collect();
        Some(TemplateList { stable: self.stable, listed })
    }

    /// The number of the present step, from 1.
    #[must_use]
    pub fn step(&self) -> Option<usize> {
        self.trial.as_ref().map(|trial| trial.step + 1)
    }

    /// Whether the pod with this uid is a canary, or was one at the rollback.
    #[must_use]
    pub fn is_canary(&self, uid: &str) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.canaries.contains_key(uid))
    }

    /// The target for the followers. `config_map` names the ConfigMap with the stable version.
    #[must_use]
    pub fn target(&self, config_map: &str) -> Target {
        let new_version = self.trial.as_ref().filter(|trial| trial.rollback.is_none()).map(|trial| NewVersion {
            content: trial.content,
            canaries: trial.canaries.values().map(|baseline| baseline.follower).collect(),
        });
        let mut target = Target::new(self.stable, config_map);
        target.new_version = new_version;
        target.failed = self.failed();
        if let (Some(trial), Some(list)) = (&self.trial, self.template_list()) {
            let starting = trial.starting.clone();
            target.new_templates = Some(NewTemplates { listed: list.listed, latest: trial.content, starting });
        }
        target
    }

    /// Whether the request makes its content stable at once.
    #[must_use]
    pub fn is_skipped_by(&self, request: &Request) -> bool {
        request.skip.is_some_and(|skip| !self.skips.contains(&skip))
    }

    /// What people ask for needs neither pods nor the mesh. Returns whether a new attempt has begun.
    pub(super) fn handle_request(&mut self, request: &Request) -> bool {
        if self.is_skipped_by(request) {
            self.stable = request.content;
        }
        if let Some(skip) = request.skip {
            self.skips.retain(|earlier| *earlier != skip);
            self.skips.push(skip);
            self.skips.drain(..self.skips.len().saturating_sub(MAX_SKIPS));
        }
        if request.retry.is_some() && request.retry != self.retry {
            self.retry = request.retry;
            self.trial.take_if(|trial| trial.rollback.is_some());
        }
        if request.content == self.stable {
            self.trial = None;
        } else if self.new_version() != Some(request.content) {
            self.trial = Some(Trial::new(request.content));
            return true;
        }
        false
    }
}
