//! Finds out why daemons are not ready, from their pods and events.
//!
//! | Module | Question |
//! | --- | --- |
//! | `cause` | Which problem do these pods and events show? |
//! | `schedule` | When are pods and events read again? |

mod cause;
mod schedule;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::time::Instant;

use self::schedule::{Next, Schedule};
use crate::api::OverlayNode;
use crate::build::names;
use crate::controllers::dereference::{PodCounts, Reader, belongs_to};
use crate::controllers::problem::{Problem, describe};
use crate::log_target;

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
    /// Why daemons are not ready. None if all are, or if pods and events do not tell.
    pub cause: Option<Problem>,
    /// The delay before the next diagnosis, while daemons are not ready.
    pub next: Option<Duration>,
}

impl Diagnoses {
    /// Diagnoses `node`, if fewer than `replicas` daemons are ready for long enough and a diagnosis is due.
    /// `has_spec_failed` says that the spec could not be applied, which explains missing daemons.
    pub(crate) async fn diagnose(
        &self,
        reader: &Reader,
        node: &OverlayNode,
        replicas: i32,
        pods: PodCounts,
        has_spec_failed: bool,
    ) -> Diagnosis {
        if has_spec_failed || (pods.ready >= replicas && pods.existing >= replicas) {
            self.schedule.remove(node);
            return Diagnosis::default();
        }
        if let Next::Wait(cause, delay) = self.schedule.next(node, pods, &reader.caches.nodes, Instant::now()) {
            return Diagnosis { cause, next: Some(delay) };
        }
        let namespace = names::namespace(node);
        let name = names::name(node);
        let previous = self.schedule.cause(node);
        let cause = find_cause(reader, node, replicas).await.unwrap_or_else(|error| {
            tracing::warn!(
                target: log_target::DIAGNOSE,
                namespace,
                name,
                "cannot read pods and events: {}",
                describe(&error)
            );
            previous.clone()
        });
        if let Some(cause) = cause.as_ref().filter(|cause| previous.as_ref() != Some(cause)) {
            tracing::warn!(
                target: log_target::DIAGNOSE,
                namespace,
                name,
                reason = cause.reason.as_str(),
                "daemons are not ready: {}",
                cause.message
            );
        }
        let next = self.schedule.handle_diagnosis(node, cause.clone(), Instant::now());
        Diagnosis { cause, next: Some(next) }
    }
}

async fn find_cause(reader: &Reader, node: &OverlayNode, replicas: i32) -> Result<Option<Problem>, kube::Error> {
    let namespace = names::namespace(node);
    let name = names::name(node);
    let set = reader.caches.stateful_set(namespace, name).filter(|set| belongs_to(node, set));
    let Some(set_uid) = set.and_then(|set| set.metadata.uid.clone()) else { return Ok(None) };
    let pods = reader.pods(namespace, name).await?;
    let unready = pods.iter().filter(|pod| cause::is_unready(pod)).filter_map(|pod| pod.metadata.uid.clone());
    let uids: Vec<String> = [set_uid].into_iter().chain(unready.take(PODS_WITH_EVENTS)).collect();
    let events = reader.events(namespace, &uids).await?;
    Ok(cause::cause(&pods, &events, replicas, Timestamp::now()))
}
