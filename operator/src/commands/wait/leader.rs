//! Decides by the operator's Lease whether the status of OverlayNodes is up to date. Performs no I/O.
//!
//! A status stays as it is when the operator stops. It may say that all pods have applied a ConfigMap, although they
//! have crashed since. So `wait` trusts a status only while a leader renews the Lease, and has led for a few seconds.

use k8s_openapi::api::coordination::v1::LeaseSpec;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// A leader renews its Lease twice within this time.
const MAX_SILENCE: SignedDuration = SignedDuration::from_secs(5);
/// The previous leader's status may remain for this long, while a new leader connects to the meshes.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(10);

const NO_LEADER: &str = "no operator runs, so the status may be stale: `overlay-operator check` says why";
const NEW_LEADER: &str = "the operator has only just started";

/// Tracks the renewals of the operator's Lease from one poll to the next.
#[derive(Default)]
pub(super) struct Leader {
    /// The time of the last renewal, by the operator's clock.
    renewed: Option<Timestamp>,
    /// When `renewed` was last seen to change, by this machine's clock.
    renewal_seen: Option<Timestamp>,
}

impl Leader {
    /// Records the current Lease, and returns why the status may be stale. None if the status can be trusted.
    pub(super) fn doubt(&mut self, lease: &LeaseSpec, now: Timestamp) -> Option<&'static str> {
        let is_held = lease.holder_identity.as_ref().is_some_and(|holder| !holder.is_empty());
        if !is_held {
            return Some(NO_LEADER);
        }
        let Some(renewed) = lease.renew_time.as_ref().map(|time| time.0) else { return Some(NO_LEADER) };

        // The two clocks may differ, so the operator's time counts only until a renewal has been observed here.
        if self.renewed.is_some_and(|before| before != renewed) {
            self.renewal_seen = Some(now);
        }
        self.renewed = Some(renewed);
        let last_heartbeat = self.renewal_seen.unwrap_or(renewed);
        if now.duration_since(last_heartbeat).abs() > MAX_SILENCE {
            return Some(NO_LEADER);
        }
        let is_new = lease.acquire_time.as_ref().is_some_and(|time| renewed.duration_since(time.0).abs() < SETTLE_TIME);
        is_new.then_some(NEW_LEADER)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;

    #[test]
    fn the_status_is_believed_while_a_settled_leader_renews_its_lease() {
        let at = |second| Timestamp::from_second(second).unwrap();
        // Each look has the time of the renewal, and this machine's time.
        for (case, holder, looks, expected) in [
            ("runs", "a", vec![(100, 101)], None),
            ("has stopped", "", vec![(100, 101)], Some(NO_LEADER)),
            ("was killed", "a", vec![(100, 101), (100, 106)], Some(NO_LEADER)),
            ("was killed, with a fast clock", "a", vec![(900, 101)], Some(NO_LEADER)),
            ("runs, with a slow clock", "a", vec![(100, 900), (102, 902), (102, 903)], None),
            ("is killed later", "a", vec![(100, 900), (102, 902), (102, 910)], Some(NO_LEADER)),
            ("takes over", "a", vec![(4, 5)], Some(NEW_LEADER)),
        ] {
            let mut leader = Leader::default();
            let mut doubt = None;
            for (renewed, now) in looks {
                let lease = LeaseSpec {
                    holder_identity: Some(holder.to_owned()),
                    acquire_time: Some(MicroTime(at(0))),
                    renew_time: Some(MicroTime(at(renewed))),
                    ..LeaseSpec::default()
                };
                doubt = leader.doubt(&lease, at(now));
            }
            assert_eq!(doubt, expected, "{case}");
        }
    }
}
