//! The rotation of a key, the CA or the token root: trust both, sign with the new one, drop the old one. Performs no
//! I/O, and never sees a private key.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::lifetime::{LEAF_LIFETIME, TOKEN_LIFETIME};
use crate::resource::{KeyStatus, RotationPhase};

/// Old keys that are trusted at once, at most. A further rotation waits until one is dropped.
const MAX_RETIRED: usize = 8;
/// Time in which whatever was about to be signed with the old key is signed.
const MARGIN: Duration = Duration::from_secs(60);
/// Time in which every kubelet has renewed its pods' certificates: a third of their lifetime, and an hour.
const POD_RENEWAL: Duration = Duration::from_secs(LEAF_LIFETIME.as_secs() / 3 + 3600);

/// What verifies the signatures of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicKey {
    /// Identifies the key.
    pub id: String,
    /// A certificate in PEM format, or a JSON Web Key Set.
    pub text: String,
}

/// What decides about the next step.
#[derive(Clone, Copy, Debug)]
pub struct RotationInput<'a> {
    /// The key that should sign in the end.
    pub desired: &'a PublicKey,
    /// Whether all other keys have to go at once.
    pub is_urgent: bool,
    /// Whether `desired` was written to the Secrets of every mesh.
    pub is_distributed: bool,
    /// Time in which a changed Secret reaches every pod.
    pub propagation: Duration,
    /// The time, in whole seconds.
    pub now: Timestamp,
}

/// The keys that are trusted, and which of them signs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotation {
    signing: PublicKey,
    next: Option<NextKey>,
    /// The oldest first.
    retired: Vec<RetiredKey>,
    revoked_before: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct NextKey {
    key: PublicKey,
    since: Timestamp,
    signs_from: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RetiredKey {
    key: PublicKey,
    since: Timestamp,
}

impl RetiredKey {
    /// When everything has expired that the operator signed with it for the default lifetime.
    fn until(&self) -> Timestamp {
        after(self.since, lifetime() + MARGIN)
    }
}

impl Rotation {
    /// Trusts only `signing`.
    #[must_use]
    pub fn new(signing: PublicKey) -> Self {
        Self { signing, next: None, retired: Vec::new(), revoked_before: None }
    }

    /// Takes the steps that are due.
    pub fn advance(&mut self, input: RotationInput<'_>) {
        let RotationInput { desired, is_urgent, now, .. } = input;
        self.expire(now);
        self.next.take_if(|next| next.key != *desired);
        if self.signing != *desired && (is_urgent || self.distribute(input)) {
            self.next = None;
            self.retired.retain(|retired| retired.key != *desired);
            self.retired.push(RetiredKey { key: std::mem::replace(&mut self.signing, desired.clone()), since: now });
        }
        if is_urgent && !self.retired.is_empty() {
            self.revoked_before = self.renew_before(now);
            self.retired.clear();
        }
    }

    /// Pods from before this time may have a certificate of an old key. None once every kubelet has renewed those.
    #[must_use]
    pub fn renew_before(&self, now: Timestamp) -> Option<Timestamp> {
        let last = self.retired.last().filter(|last| now < after(last.since, POD_RENEWAL))?;
        Some(after(last.since, Duration::from_secs(1)))
    }

    /// Drops the old keys whose time is over.
    pub fn expire(&mut self, now: Timestamp) {
        self.retired.retain(|retired| now < retired.until());
        self.revoked_before.take_if(|time| now >= after(*time, lifetime()));
    }

    /// Trusts the desired key too. Returns whether it may sign.
    fn distribute(
        &mut self,
        RotationInput { desired, is_distributed, propagation, now, .. }: RotationInput<'_>,
    ) -> bool {
        let next = self.next.get_or_insert_with(|| NextKey { key: desired.clone(), since: now, signs_from: None });
        // A mesh whose Secrets can't be written for so long has stopped anyway, and must not hold up the others.
        if is_distributed || now >= after(next.since, lifetime()) {
            next.signs_from = next.signs_from.into_iter().chain([after(now, propagation)]).min();
        }
        next.signs_from.is_some_and(|time| now >= time) && self.retired.len() < MAX_RETIRED
    }

    /// The key that signs.
    #[must_use]
    pub fn signing(&self) -> &PublicKey {
        &self.signing
    }

    /// All trusted keys, each once. The one that signs comes first.
    pub fn trusted(&self) -> impl Iterator<Item = &PublicKey> {
        let next = self.next.as_ref().map(|next| &next.key);
        let retired = self.retired.iter().map(|retired| &retired.key).filter(move |key| Some(*key) != next);
        std::iter::once(&self.signing).chain(next).chain(retired)
    }

    /// Pods from before this time may have a certificate of a key that was dropped early.
    #[must_use]
    pub fn revoked_before(&self) -> Option<Timestamp> {
        self.revoked_before
    }

    /// What the status of a mesh says.
    #[must_use]
    pub fn status(&self) -> KeyStatus {
        let (phase, until) = match (&self.next, self.retired.last()) {
            (Some(next), _) => (RotationPhase::Distributing, next.signs_from),
            (None, Some(last)) => (RotationPhase::Retiring, Some(last.until())),
            (None, None) => (RotationPhase::Stable, None),
        };
        let trusted = self.trusted().map(|key| key.id.clone()).collect();
        KeyStatus { phase, signing: self.signing.id.clone(), trusted, until: until.map(Time) }
    }
}

/// The default lifetime of what the operator issues. A rotation doesn't wait for clients with a longer one, since the old
/// key would then stay trusted for up to a year.
fn lifetime() -> Duration {
    LEAF_LIFETIME.max(TOKEN_LIFETIME)
}

fn after(time: Timestamp, duration: Duration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn key(id: &str) -> PublicKey {
        PublicKey { id: id.to_owned(), text: id.to_owned() }
    }

    /// One step of an operator that has just started. Returns the phase and the trusted keys.
    fn step(rotation: &mut Rotation, second: i64, desired: &str, fact: &str) -> String {
        *rotation = serde_json::from_value(serde_json::to_value(&*rotation).unwrap()).unwrap();
        rotation.advance(RotationInput {
            desired: &key(desired),
            is_urgent: fact == "urgent",
            is_distributed: fact == "distributed",
            propagation: Duration::from_secs(300),
            now: Timestamp::from_second(second).unwrap(),
        });
        format!("{:?} {}", rotation.status().phase, rotation.status().trusted.concat())
    }

    fn run(steps: &[(i64, &str, &str, &str)]) -> Rotation {
        let mut rotation = Rotation::new(key("a"));
        for (second, desired, fact, want) in steps {
            assert_eq!(step(&mut rotation, *second, desired, fact), *want, "at {second}");
        }
        rotation
    }

    #[test]
    fn a_key_signs_once_all_trust_it_and_goes_once_nobody_needs_it() {
        let rotation = run(&[
            (0, "a", "distributed", "Stable a"),
            (1, "b", "", "Distributing ab"),
            (1_000, "b", "distributed", "Distributing ab"),
            (1_299, "b", "distributed", "Distributing ab"),
            (1_300, "b", "distributed", "Retiring ba"),
            (1_300 + DAY, "b", "distributed", "Retiring ba"),
            (1_360 + DAY, "b", "distributed", "Stable b"),
        ]);
        assert_eq!(rotation, Rotation::new(key("b")));
    }

    #[test]
    fn a_rotation_can_be_redirected_and_taken_back() {
        run(&[
            (0, "b", "distributed", "Distributing ab"),
            (300, "c", "", "Distributing ac"),
            (301, "a", "", "Stable a"),
            (400, "b", "distributed", "Distributing ab"),
            (700, "b", "", "Retiring ba"),
            (701, "a", "distributed", "Distributing ba"),
            (1_001, "a", "", "Retiring ab"),
        ]);
    }

    #[test]
    fn a_broken_mesh_delays_a_rotation_by_a_day() {
        run(&[(0, "b", "", "Distributing ab"), (DAY, "b", "", "Distributing ab"), (DAY + 300, "b", "", "Retiring ba")]);
    }

    #[test]
    fn a_leaked_key_goes_at_once_with_the_pods_that_need_it() {
        for (second, desired, revoked) in [(400, "c", Some(401)), (400, "b", Some(301)), (DAY / 2, "b", None)] {
            let stable = format!("Stable {desired}");
            let rotation = run(&[
                (0, "b", "distributed", "Distributing ab"),
                (300, "b", "", "Retiring ba"),
                (second, desired, "urgent", &stable),
                (second + 9, desired, "urgent", &stable),
            ]);
            assert_eq!(rotation.revoked_before().map(Timestamp::as_second), revoked);
        }
    }

    #[test]
    fn old_keys_are_bounded() {
        let mut rotation = Rotation::new(key("a"));
        for n in 0..100 {
            step(&mut rotation, n * 300, &(n / 2).to_string(), "distributed");
        }
        assert_eq!(rotation.trusted().count(), MAX_RETIRED + 2);
    }
}
