//! Finds out why daemons are not ready, from their pods and events.
//!
//! The StatefulSet shows that daemons are missing, but not why. A rejected pod or a failed image pull does not change
//! the StatefulSet, so no watch reports it. Pods and events are therefore polled while daemons are missing: each
//! reconciliation calls `Diagnoses::diagnose`, and is requeued after the delay in the result.
//!
//! | Module | Question |
//! | --- | --- |
//! | `missing` | Which daemons are missing, and for how long? |
//! | `stuck` | Which pods don't terminate, and where do they run? |
//! | `cause` | Which other problem do these pods and events show? |
//! | `schedule` | When are pods and events read again? |

mod missing;
mod stuck;
mod cause;
mod schedule;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use overlay_api::build::names;
use overlay_api::resource::OverlayNode;
use tokio::time::Instant;

pub(super) use self::missing::{Absence, MissingDaemon};
use self::schedule::{Findings, Next, Schedule};
use super::zones::NodeZones;
use crate::dereference::{PodCounts, Reader};
use crate::log_target;
use crate::problem::Problem;

/// The most pods whose events are read. Usually all pods have the same problem.
const PODS_WITH_EVENTS: usize = 4;

/// Diagnoses OverlayNodes, and remembers the results until the next diagnosis is due.
#[derive(Default)]
pub(crate) struct Diagnoses {
    schedule: Schedule,
}

/// The latest diagnosis of an OverlayNode.
#[derive(Default)]
pub(crate) struct Diagnosis {
    pub findings: Findings,
    /// The delay before the next diagnosis, while daemons are not ready.
    pub next: Option<Duration>,
}

impl Diagnoses {
    /// Diagnoses `node`, if it has had other pods than `replicas` ready ones for long enough, and a diagnosis is due.
    /// Between diagnoses, returns the previous findings.
    ///
    /// `replicas` is how many daemons should run, and `pods` has the counts from the StatefulSet's status.
    /// `has_spec_failed` says that the spec could not be applied. That explains why a mesh has never had daemons.
    pub(crate) async fn diagnose(
        &self,
        reader: &Reader,
        node_zones: &NodeZones,
        node: &OverlayNode,
        replicas: i32,
        pods: PodCounts,
        has_spec_failed: bool,
    ) -> Diagnosis {
        let has_had_daemons = node.status.as_ref().is_some_and(|status| status.established_replicas > Some(0));
        if (has_spec_failed && !has_had_daemons) || pods.are_exactly_ready(replicas) {
            self.schedule.remove(node);
            return Diagnosis::default();
        }
        // The schedule needs the cache of all OverlayNodes only to forget the deleted ones.
        if let Next::Wait(findings, delay) =
            self.schedule.next(node, pods, reader.caches.nodes.last_seen(), Instant::now())
        {
            return Diagnosis { findings, next: Some(delay) };
        }
        let namespace = names::namespace(node);
        let name = names::name(node);
        let previous = self.schedule.findings(node);
        // A failed read says nothing about the daemons, so the previous findings stay.
        let findings = examine(reader, node_zones, node, replicas, &previous).await.unwrap_or_else(|problem| {
            tracing::warn!(
                target: log_target::DIAGNOSE,
                namespace,
                name,
                "cannot diagnose the daemons: {}",
                problem.message
            );
            previous.clone()
        });
        // Diagnoses repeat every few seconds, so only a new cause is logged.
        if let Some(cause) = &findings.cause
            && findings.cause != previous.cause
        {
            tracing::warn!(
                target: log_target::DIAGNOSE,
                namespace,
                name,
                reason = cause.reason.as_str(),
                "daemons are not ready: {}",
                cause.message
            );
        }
        let next = self.schedule.handle_diagnosis(node, findings.clone(), Instant::now());
        Diagnosis { findings, next: Some(next) }
    }
}

/// Reads the pods and events from the API server, and returns what they show. That is nothing if `node` has no
/// StatefulSet.
async fn examine(
    reader: &Reader,
    node_zones: &NodeZones,
    node: &OverlayNode,
    replicas: i32,
    previous: &Findings,
) -> Result<Findings, Problem> {
    let namespace = names::namespace(node);
    let name = names::name(node);
    let set = reader.stateful_set(node).await?;
    let Some(set_uid) = set.and_then(|set| set.metadata.uid.clone()) else { return Ok(Findings::default()) };
    let pods = reader.pods(namespace, name).await?;
    let unready = pods.iter().filter(|pod| cause::is_unready(pod)).filter_map(|pod| pod.metadata.uid.clone());
    // A pod that the API server has rejected does not exist. Only an event of the StatefulSet, `FailedCreate`, shows
    // it.
    let uids: Vec<String> = [set_uid].into_iter().chain(unready.take(PODS_WITH_EVENTS)).collect();
    let events = reader.events(namespace, &uids).await?;
    let now = Timestamp::now();
    let cause = stuck::cause(&pods, node_zones, now).await.or_else(|| cause::cause(&pods, &events, replicas, now));
    let missing = missing::missing_daemons(node, &pods, replicas, previous.missing.as_deref().unwrap_or_default(), now);
    Ok(Findings { cause, missing: Some(missing) })
}
