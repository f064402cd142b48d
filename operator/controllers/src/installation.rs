//! Reads, creates and rotates the installation's keys. They are in Secrets of the operator's namespace.
//!
//! Each key has a Secret with the *desired* key, which an administrator may replace. Daemons must trust a new key before
//! it signs, so a third Secret has the *state* of the rotation: the keys that sign now, and the keys that are trusted.
//!
//! An ordinary rotation has three steps, which `trust::rotation` decides:
//!
//! - The new key becomes trusted. Each mesh writes it to its Secrets, and confirms that in `status.trust`.
//! - Once all meshes have confirmed, and the Secrets have had time to reach the pods, the new key signs.
//! - The old key is dropped when everything that it has signed has expired.
//!
//! An annotation on the desired key shortens its rotation, as after a leak. An *urgent* rotation drops the old keys at
//! once. A *hurried* rotation first replaces the pods that still need the old CA. Those are pods with a certificate of
//! their own, which their kubelet requests and renews.
//!
//! The operator creates missing keys only while no OverlayNode has a certificate. Later a new CA
//! would split every mesh: daemons with certificates of the old CA and of the new one reject each
//! other.
//!
//! A mesh that the operator can't see may have certificates, lack the new key, and need the old one. Only an urgent
//! rotation ignores it.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use futures::channel::mpsc;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use overlay_api::build::names::{self, TRUST_SECRET};
use overlay_api::build::{labels, tls_source_of};
use overlay_api::k8s::client_error::describe;
use overlay_api::key_secrets::{DesiredKey, InstallationKeys, KeyKind, TrustState};
use overlay_api::reason::Reason;
use overlay_api::resource::{OverlayNode, TlsSource};
use overlay_api::trust::{LeafInfo, RotationInput, TrustError, try_ca};
use tokio::time::{Instant, sleep};

use crate::dereference::{PodCounts, Reader};
use crate::k8s::cache::Unseen;
use crate::k8s::time::whole_seconds;
use crate::log_target;
use crate::problem::Problem;
use crate::telemetry::metrics::Metrics;
use crate::writer::Writer;

/// How long the keys are cached.
const MAX_AGE: Duration = Duration::from_secs(2);
/// How often the Secrets are read without a reconciliation. The operator has no permission to watch them.
const INTERVAL: Duration = Duration::from_secs(3);
/// Attempts to read or write the keys. Concurrent reconciliations may write them at the same
/// time; all but the first then read them again.
const ATTEMPTS: usize = 4;

pub(crate) struct Installation {
    reader: Reader,
    writer: Writer,
    namespace: String,
    /// The time in which a changed Secret reaches every pod. See [`RotationInput::propagation`].
    propagation: Duration,
    latest: Mutex<Option<CachedKeys>>,
}

struct CachedKeys {
    /// When the read of these keys began. It gives their age, and orders concurrent reads.
    read_started: Instant,
    /// The private keys that sign, and the public keys that are trusted.
    keys: Arc<InstallationKeys>,
}

/// The state of the rotation after the steps that were due.
struct Advanced {
    state: TrustState,
    /// Why a desired key is invalid, and was left out.
    rejection: Option<Problem>,
    /// The old CAs are to be dropped as soon as no daemon needs them.
    is_hurried: bool,
}

/// The result of reading the Secrets with the desired keys.
#[derive(Default)]
struct DesiredKeys {
    valid: Vec<DesiredKey>,
    /// Why a key is invalid.
    rejection: Option<Problem>,
    /// Whether a missing key has just been created. Such a key is not in `valid`.
    is_any_new: bool,
}

impl Installation {
    #[must_use]
    pub(crate) fn new(reader: Reader, writer: Writer, namespace: String, propagation: Duration) -> Self {
        Self { reader, writer, namespace, propagation, latest: Mutex::new(None) }
    }

    /// The keys, after the steps of a rotation that are due. Creates them if they are missing and no OverlayNode has a
    /// certificate yet.
    ///
    /// # Errors
    /// They are missing but in use, they are invalid, or a request fails.
    pub(crate) async fn keys(&self) -> Result<Arc<InstallationKeys>, Problem> {
        for _ in 0..ATTEMPTS {
            if let Some(keys) = self.cached() {
                return Ok(keys);
            }
            let started = Instant::now();
            let Some(Advanced { state, rejection, is_hurried }) = self.advance().await? else { continue };
            // Pods that were created before `renew_before` may have certificates of the old CA. A hurried rotation has
            // the meshes replace those pods. An ordinary rotation leaves the renewal to the kubelets.
            let renew_before = if is_hurried { state.renew_before(Timestamp::now()) } else { None };
            let keys = Arc::new(InstallationKeys { renew_before, ..self.signing_keys(&state, rejection)? });
            let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
            // A slow read must not bring back keys that a later read has replaced.
            latest.take_if(|cached| cached.read_started <= started);
            let newest = latest.get_or_insert(CachedKeys { read_started: started, keys });
            return Ok(newest.keys.clone());
        }
        let message = format!("something else keeps changing the operator's Secrets in namespace {}", self.namespace);
        Err(Problem { reason: Reason::ApplyFailed, message })
    }

    /// Keeps rotations going, and tells `changed` whenever the meshes need other credentials. A message on `changed`
    /// reconciles every mesh, so one pending message is enough. Also sets the metric for the expiry of the CA.
    pub(crate) async fn follow(&self, mut changed: mpsc::Sender<()>, metrics: &Metrics) -> Infallible {
        // The `status` of the keys that were last announced. It has their ids and the phase of their rotations.
        let mut announced = None;
        let mut last_rejection = None;
        let mut last_renew_before = None;
        loop {
            sleep(INTERVAL).await;
            // The keys come with the first mesh.
            if self.reader.caches.any_node(|_| true) == Ok(false) {
                continue;
            }
            // Reconciliations report the problems.
            let Ok(keys) = self.keys().await else { continue };
            let expiry = LeafInfo::parse(keys.ca.cert_pem()).ok().and_then(|ca| Timestamp::try_from(ca.not_after).ok());
            metrics.ca_expiry.set(expiry.map_or(0, Timestamp::as_second));

            // No status shows whether a mesh has seen a rejection or `renew_before`, so every change is announced.
            if last_rejection != keys.rejection || last_renew_before != keys.renew_before {
                last_rejection.clone_from(&keys.rejection);
                last_renew_before = keys.renew_before;
                let _is_pending_already = changed.try_send(());
            }

            // New keys are announced once, and only if a mesh still reports other keys.
            let is_behind = |node: &OverlayNode| {
                node.status.as_ref().and_then(|status| status.trust.as_ref()).is_some_and(|trust| *trust != keys.status)
            };
            if announced.as_ref() != Some(&keys.status)
                && self.reader.caches.nodes.last_seen().find(is_behind).is_some()
            {
                announced = Some(keys.status.clone());
                let _is_pending_already = changed.try_send(());
            }
        }
    }

    /// The keys that sign in `state`. The `rejection` of a desired key is an error only if the stored CA fails too.
    fn signing_keys(&self, state: &TrustState, rejection: Option<Problem>) -> Result<InstallationKeys, Problem> {
        let keys = state.keys().map_err(|error| self.invalid(TRUST_SECRET, &error))?;
        match rejection {
            // Here the stored CA is no better than the rejected key, for instance because both are the same expired
            // one.
            Some(problem) if try_ca(&keys.ca, SystemTime::now()).is_err() => Err(problem),
            // The stored keys go on signing, and carry the rejection to the meshes, which report it.
            other => Ok(InstallationKeys { rejection: other.map(|problem| problem.message), ..keys }),
        }
    }

    fn cached(&self) -> Option<Arc<InstallationKeys>> {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        latest.as_ref().filter(|cached| cached.read_started.elapsed() < MAX_AGE).map(|cached| cached.keys.clone())
    }

    /// Brings the stored state up to date. None if a Secret was created or has changed: the caller must try again.
    async fn advance(&self) -> Result<Option<Advanced>, Problem> {
        // Missing keys are created only if none are in use. Check before reading: another reconciliation may create the
        // keys and issue the first certificate in between, and a Secret that was read as missing would then look lost.
        let has_certificate = |node: &OverlayNode| node.status.as_ref().is_some_and(|status| status.tls.is_some());
        let are_keys_in_use = self.reader.caches.any_node(has_certificate);
        // Keys can be in use without the state: an operator of version 0.1 writes `status.tls`, but no `status.trust`.
        let has_trust = |node: &OverlayNode| node.status.as_ref().is_some_and(|status| status.trust.is_some());
        let is_state_in_use = match self.reader.caches.any_node(has_trust) {
            Ok(is_in_use) => is_in_use,
            // An unseen mesh may use the state, unless another mesh shows that such an operator has run last.
            Err(_) => are_keys_in_use != Ok(true),
        };

        // Read the state first, so that the desired keys are never older than the keys that it was written for.
        let secret = self.read(TRUST_SECRET).await?;
        // An invalid desired key must not stop the meshes while the previous key can go on signing.
        let can_fall_back = is_state_in_use && secret.is_some();
        let DesiredKeys { valid: desired, rejection, is_any_new } =
            self.desired_keys(&are_keys_in_use, can_fall_back).await?;
        // A key that had to be created is read in the next attempt.
        if is_any_new {
            return Ok(None);
        }

        let stored = secret.as_ref().map(TrustState::parse).transpose().map_err(|e| self.invalid(TRUST_SECRET, &e))?;
        let mut state = match (&stored, desired.as_slice()) {
            (Some(stored), _) => stored.clone(),
            // The first start: the desired keys sign at once.
            (None, [ca, root]) => TrustState::new(ca, root),
            // Not reached: a desired key is left out only if there is a stored state.
            (None, _) => return Ok(None),
        };
        // Drop the old keys whose time is over. The loop below can't be relied on for that: it skips an invalid key.
        state.expire(whole_seconds(Timestamp::now()).0);
        for key in &desired {
            // Version 0.1 of the operator signs with the desired key, and ignores the state. After a downgrade to that
            // version, an administrator may have replaced a leaked key, which the state still names as the signer. A
            // rotation would let the leaked key sign again. So a state that no mesh reports is reset, unless it knows
            // the desired key, as one from a backup does.
            if !is_state_in_use {
                state.reset_if_unknown(key);
            }
            let input = self.rotation_input(key, &state);
            state.advance(key, input);
        }
        let is_hurried = desired.iter().any(|key| key.kind == KeyKind::Ca && key.is_hurried);
        if let Some(stored) = &stored {
            state.record_dropped(stored);
        }
        state.record_unseen(&self.reader.caches.unseen_meshes());

        // A new state counts only once it is stored.
        if stored.as_ref() != Some(&state) {
            let is_written = self.write_state(secret.as_ref(), &state).await?;
            if !is_written {
                return Ok(None);
            }
            tracing::info!(
                target: log_target::TRUST_INSTALLATION,
                trust = %serde_json::json!(state.status()),
                unseen = state.unseen(),
                "the keys of the installation have changed"
            );
        }
        Ok(Some(Advanced { state, rejection, is_hurried }))
    }

    /// Reads the desired CA and token root. An invalid key is an error, unless `can_fall_back`: the stored state then
    /// has keys that go on signing. `CaInvalid` is the reason for either kind of key.
    async fn desired_keys(
        &self,
        are_keys_in_use: &Result<bool, Unseen>,
        can_fall_back: bool,
    ) -> Result<DesiredKeys, Problem> {
        let mut keys = DesiredKeys::default();
        for kind in KeyKind::ALL {
            match self.read_or_create_desired(kind, are_keys_in_use).await {
                Ok(Some(key)) => keys.valid.push(key),
                Ok(None) => keys.is_any_new = true,
                Err(problem) if can_fall_back && problem.reason == Reason::CaInvalid => keys.rejection = Some(problem),
                Err(problem) => return Err(problem),
            }
        }
        Ok(keys)
    }

    /// Stores `state`. Returns false if its Secret has changed since `old` was read.
    async fn write_state(&self, old: Option<&Secret>, state: &TrustState) -> Result<bool, Problem> {
        let written = match old {
            Some(old) => self.writer.update_secret(old, &state.to_secret()).await,
            None => self.writer.create_secret(&self.namespace, &state.to_secret()).await,
        };
        written.map_err(|error| self.request_failed("write", TRUST_SECRET, &error))
    }

    /// How far the meshes have come with the rotation to `key`.
    fn rotation_input<'a>(&self, key: &'a DesiredKey, state: &TrustState) -> RotationInput<'a> {
        RotationInput {
            desired: &key.public,
            // A hurried rotation becomes urgent as soon as no pod needs the old keys.
            is_urgent: key.is_urgent || (key.is_hurried && self.may_drop_old_keys(key, state)),
            is_distributed: self.is_distributed(key),
            propagation: Duration::from_secs(self.propagation.as_secs()),
            now: whole_seconds(Timestamp::now()).0,
        }
    }

    /// Whether every mesh is known to trust `key`.
    fn is_distributed(&self, key: &DesiredKey) -> bool {
        self.reader.caches.any_node(|node| lacks_key(node, key)) == Ok(false)
    }

    /// Whether `key` can become the only trusted key of its kind without harm to a daemon.
    fn may_drop_old_keys(&self, key: &DesiredKey, state: &TrustState) -> bool {
        let is_signing = key.kind.status(&state.status()).signing == key.public.id;
        // A mesh that could not be written since the new key signs still has credentials of an old one.
        let is_behind = |node: &OverlayNode| lacks_key(node, key) || (is_signing && has_old_credentials(node, key));
        // Once the new CA has signed for long enough, the kubelets have renewed all certificates by themselves.
        // `renew_before` is None from then on.
        let are_certificates_renewed = is_signing && state.renew_before(Timestamp::now()).is_none();
        // New tokens reach running pods through their Secrets. Only a pod's own certificate needs a new pod.
        let may_need_new_pods = key.kind == KeyKind::Ca && !are_certificates_renewed;
        // An unseen mesh gets neither tokens nor certificates, so it needs the old keys in any case.
        self.reader.caches.any_node(|node| is_behind(node) || (may_need_new_pods && self.needs_old_ca(node, key)))
            == Ok(false)
    }

    /// Whether pods of `node` may have their own certificates from another CA than `new_ca`.
    fn needs_old_ca(&self, node: &OverlayNode, new_ca: &DesiredKey) -> bool {
        let Ok(set) = self.reader.caches.stateful_set(names::namespace(node), names::name(node)) else { return true };
        // The status may be outdated, and pods may outlive their StatefulSet. So either is enough.
        let status_has_such_pods = node.status.as_ref().is_some_and(|status| {
            status.replicas > 0 && status.tls.as_ref().is_some_and(|tls| tls.source == TlsSource::PodCertificate)
        });
        let Some(set) = set else { return status_has_such_pods };
        let source = set.spec.as_ref().map(|spec| tls_source_of(&spec.template));
        let set_has_such_pods = PodCounts::new(node, &set).existing > 0 && source == Some(TlsSource::PodCertificate);
        // The mesh's restart sets this annotation when it has replaced the last pod of an old CA.
        let has_new_ca = set.annotations().get(labels::CERTIFIED_BY) == Some(&new_ca.public.id);
        (status_has_such_pods || set_has_such_pods) && !has_new_ca
    }

    /// Reads a desired key. None if it had to be created.
    async fn read_or_create_desired(
        &self,
        kind: KeyKind,
        are_keys_in_use: &Result<bool, Unseen>,
    ) -> Result<Option<DesiredKey>, Problem> {
        let name = kind.secret();
        let now = SystemTime::now();
        match (self.read(name).await?, are_keys_in_use) {
            (Some(secret), _) => kind.parse(&secret, now).map(Some).map_err(|error| self.invalid(name, &error)),
            (None, Ok(true)) => Err(self.missing(name)),
            (None, Err(unseen)) => Err(self.perhaps_missing(name, unseen)),
            (None, Ok(false)) => {
                let secret = kind.generate(now).map_err(|error| self.invalid(name, &error))?;
                let created = self.writer.create_secret(&self.namespace, &secret).await;
                // False means that somebody else has just created the Secret. The next attempt reads it in either case.
                if created.map_err(|error| self.request_failed("create", name, &error))? {
                    tracing::info!(
                        target: log_target::TRUST_INSTALLATION,
                        namespace = self.namespace,
                        secret = name,
                        "created a key of the installation: back it up"
                    );
                }
                Ok(None)
            }
        }
    }

    async fn read(&self, name: &str) -> Result<Option<Secret>, Problem> {
        self.reader.get(&self.namespace, name).await.map_err(|error| self.request_failed("read", name, &error))
    }

    fn missing(&self, name: &str) -> Problem {
        let message = format!(
            "Secret {name} is missing in namespace {}, but OverlayNodes have certificates that depend on it. If another installation of the operator manages them, remove this one. Otherwise restore the Secret from a backup, or copy it from the namespace of the release that created it. If you have neither, delete all OverlayNodes and apply them again: the operator then creates a new one.",
            self.namespace
        );
        Problem { reason: Reason::CaMissing, message }
    }

    fn perhaps_missing(&self, name: &str, unseen: &Unseen) -> Problem {
        let message = format!(
            "Secret {name} is missing in namespace {}, and the operator cannot read {unseen}, which may depend on it. `overlay-operator check` says why. The operator creates the Secret once it sees that no mesh has certificates. If you had it before, restore it from a backup.",
            self.namespace
        );
        Problem { reason: Reason::CaMissing, message }
    }

    fn invalid(&self, name: &str, error: &TrustError) -> Problem {
        let message = format!("Secret {name} in namespace {} cannot be used: {error}", self.namespace);
        Problem { reason: Reason::CaInvalid, message }
    }

    fn request_failed(&self, verb: &str, name: &str, error: &kube::Error) -> Problem {
        let message = format!("cannot {verb} Secret {name} in namespace {}: {}", self.namespace, describe(error));
        Problem { reason: Reason::ApplyFailed, message }
    }
}

/// Whether `node` has credentials, and does not trust `key` yet. Such a mesh delays the rotation to `key`, unless it is
/// being deleted.
fn lacks_key(node: &OverlayNode, key: &DesiredKey) -> bool {
    let Some(status) = &node.status else { return false };
    let trusts_key = status.trust.as_ref().is_some_and(|trust| key.kind.status(trust).trusted.contains(&key.public.id));
    status.tls.is_some() && !node.is_being_deleted() && !trusts_key
}

/// Whether the credentials of `node` were last written while another key than `key` signed.
fn has_old_credentials(node: &OverlayNode, key: &DesiredKey) -> bool {
    let trust = node.status.as_ref().and_then(|status| status.trust.as_ref());
    !node.is_being_deleted() && trust.is_some_and(|trust| key.kind.status(trust).signing != key.public.id)
}
