//! Computes a key's state and pod counts, for its item of `status.files`. Performs no I/O.
//!
//! The first row that applies decides the key's state. The first two rows ignore pods that a rolling update is
//! replacing. `behind` and `message` are fields of the status.
//!
//! | Case | State | Explained by |
//! | --- | --- | --- |
//! | A pod has refused the version | `Refused` | the worst pods, in `behind` |
//! | A pod is unhealthy with it | `Pending` | the worst pods |
//! | There is a doubt, such as an unreachable mesh | `Pending` | the doubt, in `message` |
//! | A pod has not applied it | `Pending` | the worst pods |
//! | Otherwise | `Applied` | |

use std::cmp::Reverse;

use overlay_api::resource::{FileState, FileStatus};
use overlay_client::TopicFilter;

use super::objection::PodFileState;
use super::pod_state::CountedPod;

/// The most pods that the status names for one key.
const MAX_NAMED_PODS: usize = 3;

/// Computes the state and the counts. `doubt` says why the key may not be applied even if all these pods have it.
pub(super) fn add_up(key: &TopicFilter, mut pods: Vec<CountedPod>, doubt: Option<String>) -> FileStatus {
    let count = |is_counted: fn(&CountedPod) -> bool| {
        i32::try_from(pods.iter().filter(|pod| is_counted(pod)).count()).unwrap_or(i32::MAX)
    };
    let total = count(|_| true);
    let applied = count(|pod| pod.state == PodFileState::Applied);
    // Unless the program can refuse, `Applied` does not show that it accepts the files, so the status also counts such
    // pods separately.
    let unasked = count(|pod| pod.state == PodFileState::Applied && !pod.can_refuse);
    // This count includes pods that are being replaced. `is_refused`, which decides the state, leaves them out.
    let refused = count(|pod| pod.state == PodFileState::Refused);
    // A release may bring files that only its new pods understand. So the failure of a pod that is being replaced
    // is not held against the version. Such a pod has not applied the version either, and keeps the key pending.
    let unhealthy = count(|pod| pod.state == PodFileState::Unhealthy && !pod.is_being_replaced);
    let is_refused = count(|pod| pod.state == PodFileState::Refused && !pod.is_being_replaced) > 0;

    // A failure is certain, whatever else is in doubt. So the doubt is dropped, and the status names pods instead.
    let message = if is_refused || unhealthy > 0 { None } else { doubt };
    let state = if is_refused {
        FileState::Refused
    } else if message.is_none() && applied == total {
        FileState::Applied
    } else {
        FileState::Pending
    };

    // Name the worst pods, and prefer those that will stay. With a message, the pods are not the cause.
    pods.sort_by_key(|pod| (pod.is_being_replaced, Reverse(pod.state)));
    let named = if message.is_none() { MAX_NAMED_PODS } else { 0 };
    let behind = pods.into_iter().filter_map(|pod| pod.behind).take(named).collect();
    // The caller in `file.rs` fills in `content`, the warnings and `last_change`.
    FileStatus {
        key: key.clone(),
        content: None,
        state,
        pods: total,
        applied,
        refused,
        unhealthy,
        unasked,
        message,
        message_kind: None,
        behind,
        warnings: Vec::new(),
        warning_details: Vec::new(),
        last_change: None,
    }
}
