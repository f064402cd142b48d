//! The director's loop: reads the ConfigMaps, gets a decision from the [`Decider`], and saves it in the stable copy.
//!
//! The operator may stop at any moment. If canaries got a new version before that was saved, for example, the next
//! leader would not know which pods to judge. So the director saves each decision first, and only then publishes it in
//! [`Observed`]. Other tasks pass the decision on from there, to the pods through the mesh, and to the OverlayNode's
//! status.
//!
//! There are three nested loops. `run` retries after errors, `direct` reads the ConfigMaps again after each change, and
//! `keep_deciding` decides while they stay the same.
//!
//! If `rollout` has been turned off, the copy simply follows the user's ConfigMap, because pods may still mount it.

use std::convert::Infallible;
use std::future::pending;

use overlay_api::resource::RolloutStatus;
use overlay_files::rollout::State;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::context::RolloutContext;
use super::decider::Decider;
use super::desired::Desired;
use super::error::{Purpose, RolloutError};
use super::known_versions::KnownVersions;
use super::owned::{NewFiles, OwnedConfigMap};
use super::recovery::Recovery;
use super::template_list::TemplateListWriter;
use crate::files::observed::{Observed, ObservedRollout};
use crate::files::sync::source::MISSING;
use crate::files::sync::watches::ConfigMapChanges;
use crate::files::timing::{DECISION_INTERVAL, FAILURE_PAUSE, IDLE_INTERVAL, REREAD_INTERVAL, TOLERATED_FAILURES};
use crate::problem::quote;

/// Why the director reads the ConfigMaps. After `Timer`, it may skip the template list.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadCause {
    /// The director starts, or a ConfigMap has changed.
    Change,
    /// [`REREAD_INTERVAL`] has passed.
    Timer,
}

/// The subscriptions that wake the director.
struct Watches {
    /// The changes of the user's ConfigMap.
    edits: ConfigMapChanges,
    copy: ConfigMapChanges,
    list: ConfigMapChanges,
    pods_and_reports: watch::Receiver<Observed>,
}

/// The task that runs one ConfigMap's rollout.
pub(crate) struct Director<'a> {
    context: RolloutContext<'a>,
    copy: OwnedConfigMap,
    list: TemplateListWriter,
    recovery: Recovery,
    decider: Decider,
    /// The number of errors since the last successful decision.
    failures: u64,
}

impl<'a> Director<'a> {
    /// `status` is this rollout's part of the OverlayNode's status, if it has one. It names the stable version, which
    /// shows whether the stable copy is outdated.
    pub(crate) fn new(context: RolloutContext<'a>, status: Option<&RolloutStatus>) -> Self {
        Self {
            copy: OwnedConfigMap::new(Purpose::StableCopy, context.plan.stable_copy(context.config_map)),
            list: TemplateListWriter::new(context.plan.template_list(context.config_map)),
            recovery: Recovery::new(status.map(KnownVersions::of_status).unwrap_or_default()),
            decider: Decider::new(),
            failures: 0,
            context,
        }
    }

    /// Runs until the future is dropped. A ConfigMap without `rollout` has a director too, since a copy may be left.
    pub(crate) async fn run(mut self) -> Infallible {
        // The future is boxed so that its memory is freed if there is no rollout, as for most ConfigMaps.
        while let Err(error) = Box::pin(self.direct()).await {
            // The director keeps only the hash of the user's files, and reads them again to copy them. An edit between
            // the two reads is no failure. Start over at once with the edited ConfigMap.
            if matches!(error, RolloutError::Edited) {
                continue;
            }
            self.failures += 1;
            if self.failures > TOLERATED_FAILURES {
                self.handle_lasting_failure(&error);
            }
            sleep(FAILURE_PAUSE).await;
        }

        // There is nothing to direct. Turning `rollout` on starts a new director.
        self.context.observed.send_modify(|observed| {
            observed.rollouts.remove(self.context.key());
        });
        pending().await
    }

    /// Restarts the step, and publishes an error that retries have not cured.
    fn handle_lasting_failure(&mut self, error: &RolloutError) {
        self.decider.reset_timers();
        // If the copy is still missing, new pods now mount the user's ConfigMap, so that they can start. Before
        // the first successful read, it is unknown whether the copy is missing.
        if self.copy.is_read {
            self.publish_whether_copy_exists();
        }
        // This also withdraws the published decision.
        self.publish(ObservedRollout { failure: Some(quote(&error.to_string())), ..ObservedRollout::default() });
    }

    /// Runs the rollout until an error occurs. Returns `Ok` only if there is neither `rollout` nor a stable copy.
    async fn direct(&mut self) -> Result<(), RolloutError> {
        let config_maps = self.context.config_maps;
        let mut watches = Watches {
            edits: config_maps.subscribe(&self.context.config_map.name),
            copy: config_maps.subscribe(&self.copy.name),
            list: config_maps.subscribe(self.list.name()),
            pods_and_reports: self.context.observed.subscribe(),
        };
        let mut cause = ReadCause::Change;
        loop {
            self.copy.read(&self.context).await?;
            if self.copy.stored.is_none() && self.context.config_map.rollout.is_none() {
                return Ok(());
            }
            // A missing copy is not published here, because it is usually restored at once. New pods then wait for the
            // copy, instead of mounting the user's ConfigMap, which may have a failed version.
            if self.copy.stored.is_some() {
                self.publish_whether_copy_exists();
            }
            let desired = Desired::read(&self.context).await?;
            let resource_version = desired.as_ref().map(|desired| desired.resource_version.as_str());

            // Restoring the copy may wait for the mesh. An edit interrupts that, so that the user can revert the
            // ConfigMap, or make it stable at once with the annotation `skip-rollout`, while the mesh is down.
            let state = tokio::select! {
                biased;
                prepared = self.prepare(desired.as_ref(), cause) => prepared?,
                () = watches.edits.other_than(resource_version) => {
                    cause = ReadCause::Change;
                    continue;
                }
            };
            cause = self.keep_deciding(state, desired.as_ref(), &mut watches).await?;
        }
    }

    /// Creates or restores the stable copy if needed, reads the template list, and returns the saved state.
    async fn prepare(&mut self, desired: Option<&Desired>, cause: ReadCause) -> Result<State, RolloutError> {
        // An owner of the copy has a new UID if it was created again. `plan_owners` only notes the owners. A new copy
        // is created with them, and `correct_owners` mends an old one.
        self.copy.plan_owners(&self.context, desired);
        let state = self.recovery.ensure_copy(&self.context, &mut self.copy, desired).await?;
        self.publish_whether_copy_exists();
        self.copy.correct_owners(&self.context).await?;

        // A list that is neither wanted nor present needs no polling: the watch reports it if it appears.
        // After a failed write, the list must be read, because the next write is conditional on its `resourceVersion`.
        let has_list = self.context.starts_with_latest() || self.list.resource_version().is_some();
        if has_list || self.list.failure().is_some() || cause == ReadCause::Change {
            self.list.read(&self.context, desired).await?;
        }
        Ok(state)
    }

    /// Makes one decision after another, until the ConfigMaps must be read again.
    async fn keep_deciding(
        &mut self,
        mut state: State,
        desired: Option<&Desired>,
        watches: &mut Watches,
    ) -> Result<ReadCause, RolloutError> {
        let read_at = Instant::now();
        let starts_with_latest = self.context.starts_with_latest();
        let resource_version = desired.map(|desired| desired.resource_version.as_str());
        loop {
            state = self.advance(&state, desired).await?;
            let has_new_version = state.new_version().is_some();
            // After a rollback, the state keeps the version as its new version, and also names it as `failed`.
            let is_in_step = has_new_version && state.failed().is_none();
            // A failed write of the list does not stop the rollout, and is retried only after the next read.
            let must_retry_list = self.list.failure().is_some();

            // A silent watch of pods may mean healthy canaries, or an unreachable API server. A read tells which.
            if (is_in_step || must_retry_list) && read_at.elapsed() >= REREAD_INTERVAL {
                return Ok(ReadCause::Timer);
            }

            // Wake only for inputs that can change the decision. After a rollback without a template list, for
            // example, only the message can change, and only when pods do.
            let depends_on_time = is_in_step || (starts_with_latest && has_new_version) || must_retry_list;
            let depends_on_pods = starts_with_latest || has_new_version;
            let next_decision = async {
                // This pause also limits the rate of decisions while pods or reports keep changing.
                sleep(if is_in_step { DECISION_INTERVAL } else { IDLE_INTERVAL }).await;
                if !depends_on_time {
                    watches.pods_and_reports.changed().await.ok();
                }
            };
            tokio::select! {
                () = watches.edits.other_than(resource_version) => return Ok(ReadCause::Change),
                () = watches.copy.other_than(self.copy.resource_version()) => return Ok(ReadCause::Change),
                () = watches.list.other_than(self.list.resource_version()) => return Ok(ReadCause::Change),
                // Without a new version or `newTemplates: Latest`, there is usually nothing to decide until an edit.
                () = next_decision, if depends_on_time || depends_on_pods => {}
            }
        }
    }

    /// Makes one decision, saves it, and publishes it. Returns the saved state.
    async fn advance(&mut self, state: &State, desired: Option<&Desired>) -> Result<State, RolloutError> {
        let decision = self.decider.decide_and_confirm(&self.context, state, desired).await?;

        let next = decision.state.clone();
        if next != *state {
            // When a version becomes stable, the copy takes its files from the user's ConfigMap.
            let files =
                if next.stable() == state.stable() { NewFiles::Unchanged } else { NewFiles::OfUser(next.stable()) };
            self.copy.save(&self.context, Some(&next), files).await?;
            self.recovery.remember(&next);
        }
        // A new or restored state may not know the templates yet. The stored list must not be emptied meanwhile.
        let list = next.template_list();
        let awaits_list = self.context.starts_with_latest() && list.is_none();
        if !awaits_list {
            self.list.update(&self.context, list).await;
        }

        self.publish(ObservedRollout {
            decision: Some(decision),
            resource_version: desired.map(|desired| desired.resource_version.clone()),
            failure: desired.is_none().then(|| MISSING.to_owned()),
            warning: self.recovery.warning,
            awaits_list,
            list_failure: self.list.failure(),
        });
        self.failures = 0;
        Ok(next)
    }

    /// Sets this rollout's item in `Observed`. Only a change wakes the watchers, which include the director itself.
    fn publish(&self, rollout: ObservedRollout) {
        let key = self.context.key().clone();
        self.context.observed.send_if_modified(|observed| {
            let previous = observed.rollouts.insert(key, rollout.clone());
            previous != Some(rollout)
        });
    }

    /// Publishes whether the stable copy exists, which decides the ConfigMap that new pods mount.
    fn publish_whether_copy_exists(&self) {
        let key = self.context.key().clone();
        let exists = self.copy.stored.is_some();
        self.context.observed.send_if_modified(|observed| {
            let previous = observed.has_copy.insert(key, exists);
            previous != Some(exists)
        });
    }
}
