//! Reads, creates and rotates the keys of the installation: its CA and its token root, in Secrets of the operator's
//! namespace.
//!
//! The operator creates missing keys only while no OverlayNode has a certificate. Later a new CA
//! would split every mesh: daemons with certificates of the old CA and of the new one reject each
//! other.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use futures::channel::mpsc;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use tokio::time::{Instant, sleep};

use crate::api::{OverlayNode, TlsSource, TlsStatus};
use crate::build::labels;
use crate::build::names::{self, TRUST_SECRET};
use crate::controllers::apply::Writer;
use crate::controllers::dereference::Reader;
use crate::controllers::mesh::status::whole_seconds;
use crate::controllers::problem::{Problem, Reason, describe};
use crate::key_secrets::{DesiredKey, InstallationKeys, KeyKind, TrustState};
use crate::log_target;
use crate::telemetry::metrics::Metrics;
use crate::trust::{LeafInfo, RotationInput, TrustError, try_ca};

/// How long the keys are cached.
const MAX_AGE: Duration = Duration::from_secs(2);
/// How often the Secrets are read without a reconciliation. The operator may not watch them.
const INTERVAL: Duration = Duration::from_secs(3);
/// Attempts to read or write the keys. Concurrent reconciliations may write them at the same
/// time; all but the first then read them again.
const ATTEMPTS: usize = 4;

/// Reads, caches, creates and rotates the installation's keys.
pub(crate) struct Installation {
    reader: Reader,
    writer: Writer,
    namespace: String,
    /// See [`RotationInput::propagation`].
    propagation: Duration,
    latest: Mutex<Option<(Instant, Arc<InstallationKeys>)>>,
}

/// The stored state, and what the desired keys say.
struct Advanced {
    state: TrustState,
    /// Why a desired key was left out.
    rejection: Option<Problem>,
    /// The old CAs are to be dropped as soon as no daemon needs them.
    is_hurried: bool,
}

impl Installation {
    /// The installation whose operator runs in `namespace`.
    #[must_use]
    pub(crate) fn new(reader: Reader, writer: Writer, namespace: String, propagation: Duration) -> Self {
        Self { reader, writer, namespace, propagation, latest: Mutex::new(None) }
    }

    /// The keys, after the steps of a rotation that are due. Creates them if they are missing and no OverlayNode has a
    /// certificate yet. The cache of OverlayNodes must be filled.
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
            let renew_before = state.renew_before(Timestamp::now()).filter(|_| is_hurried);
            let keys = Arc::new(InstallationKeys { renew_before, ..self.signing_keys(&state, rejection)? });
            let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
            // A slow reader must not bring back keys that a later one has replaced.
            latest.take_if(|(at, _)| *at <= started);
            return Ok(latest.get_or_insert((started, keys)).1.clone());
        }
        let message = format!("something else keeps changing the operator's Secrets in namespace {}", self.namespace);
        Err(Problem { reason: Reason::ApplyFailed, message })
    }

    /// As [`Self::keys`], for callers that may run before the cache of OverlayNodes is filled.
    ///
    /// # Errors
    /// They are missing or invalid, or a request fails.
    pub(crate) async fn keys_if_needed(&self) -> Result<Arc<InstallationKeys>, Problem> {
        if self.reader.caches.nodes.is_empty() {
            return Err(Problem { reason: Reason::Progressing, message: "no OverlayNode is known yet".to_owned() });
        }
        self.keys().await
    }

    /// Keeps rotations going, and tells `changed` whenever the meshes need other credentials. Reports when the
    /// CA expires.
    pub(crate) async fn follow(&self, mut changed: mpsc::Sender<()>, metrics: &Metrics) -> Infallible {
        let mut announced = None;
        let mut details = (None, None);
        loop {
            sleep(INTERVAL).await;
            // Reconciliations report the problems.
            let Ok(keys) = self.keys_if_needed().await else { continue };
            let expiry = LeafInfo::parse(keys.ca.cert_pem()).ok().and_then(|ca| Timestamp::try_from(ca.not_after).ok());
            metrics.ca_expiry.set(expiry.map_or(0, Timestamp::as_second));
            if details != (keys.rejection.clone(), keys.renew_before) {
                details = (keys.rejection.clone(), keys.renew_before);
                let _is_pending_already = changed.try_send(());
            }
            let is_behind = |node: &OverlayNode| {
                node.status.as_ref().and_then(|status| status.trust.as_ref()).is_some_and(|trust| *trust != keys.status)
            };
            if announced.as_ref() != Some(&keys.status) && self.reader.caches.nodes.find(is_behind).is_some() {
                announced = Some(keys.status.clone());
                let _is_pending_already = changed.try_send(());
            }
        }
    }

    fn signing_keys(&self, state: &TrustState, rejection: Option<Problem>) -> Result<InstallationKeys, Problem> {
        let keys = state.keys().map_err(|error| self.invalid(TRUST_SECRET, &error))?;
        match rejection {
            // The stored CA is no better, for instance because both are the same expired one.
            Some(problem) if try_ca(&keys.ca, SystemTime::now()).is_err() => Err(problem),
            other => Ok(InstallationKeys { rejection: other.map(|problem| problem.message), ..keys }),
        }
    }

    fn cached(&self) -> Option<Arc<InstallationKeys>> {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        latest.as_ref().filter(|(at, _)| at.elapsed() < MAX_AGE).map(|(_, keys)| keys.clone())
    }

    /// Brings the stored state up to date. None if a Secret has changed meanwhile.
    async fn advance(&self) -> Result<Option<Advanced>, Problem> {
        // Check before reading: another reconciliation may create the keys and issue the
        // first certificate in between.
        let in_use = self.reader.caches.any_has_certificate();
        let has_trust = |node: &OverlayNode| node.status.as_ref().is_some_and(|status| status.trust.is_some());
        let is_state_in_use = self.reader.caches.nodes.find(has_trust).is_some();
        // First, so that the desired keys are never older than those that the state was written for.
        let secret = self.read(TRUST_SECRET).await?;
        let mut desired = Vec::new();
        let mut rejection = None;
        let can_fall_back = is_state_in_use && secret.is_some();
        for kind in KeyKind::ALL {
            match self.desired(kind, in_use).await {
                Err(problem) if can_fall_back && problem.reason == Reason::CaInvalid => rejection = Some(problem),
                key => desired.push(key?),
            }
        }
        let Some(desired) = desired.into_iter().collect::<Option<Vec<_>>>() else { return Ok(None) };
        let stored = secret.as_ref().map(TrustState::parse).transpose().map_err(|e| self.invalid(TRUST_SECRET, &e))?;
        let mut state = match (&stored, desired.as_slice()) {
            (Some(stored), _) => stored.clone(),
            (None, [ca, root]) => TrustState::new(ca, root),
            (None, _) => return Ok(None),
        };
        state.expire(whole_seconds(Timestamp::now()).0);
        for key in &desired {
            // A restored state knows the key. One that was left behind, as by a rollback to 0.1, may hold a leaked key.
            if !is_state_in_use {
                state.reset_if_unknown(key);
            }
            let input = self.rotation_input(key, &state);
            state.advance(key, input);
        }
        let is_hurried = desired.iter().any(|key| key.kind == KeyKind::Ca && key.is_hurried);
        let written = match &secret {
            _ if stored.as_ref() == Some(&state) => return Ok(Some(Advanced { state, rejection, is_hurried })),
            Some(old) => self.writer.update_secret(old, &state.to_secret()).await,
            None => self.writer.create_secret(&self.namespace, &state.to_secret()).await,
        };
        let is_written = written.map_err(|error| self.request_failed("write", TRUST_SECRET, &error))?;
        Ok(is_written.then_some(Advanced { state, rejection, is_hurried }).inspect(|Advanced { state, .. }| {
            tracing::info!(target: log_target::TRUST_INSTALLATION, trust = %serde_json::json!(state.status()), "the keys of the installation have changed");
        }))
    }

    fn rotation_input<'a>(&self, key: &'a DesiredKey, state: &TrustState) -> RotationInput<'a> {
        let needs_old_ca = |node: &OverlayNode| {
            let set = self.reader.caches.stateful_set(names::namespace(node), names::name(node));
            let has_pod_certificates = |tls: &TlsStatus| tls.source == TlsSource::PodCertificate;
            node.status.as_ref().is_some_and(|it| it.replicas > 0 && it.tls.as_ref().is_some_and(has_pod_certificates))
                && set.is_none_or(|set| set.annotations().get(labels::CERTIFIED_BY) != Some(&key.public.id))
        };
        let are_renewed = state.status().ca.signing == key.public.id && state.renew_before(Timestamp::now()).is_none();
        let may_drop =
            || key.kind != KeyKind::Ca || are_renewed || self.reader.caches.nodes.find(needs_old_ca).is_none();
        let lacks_key = |node: &OverlayNode| {
            let status = node.status.as_ref().filter(|s| s.tls.is_some() && node.metadata.deletion_timestamp.is_none());
            status
                .is_some_and(|s| s.trust.as_ref().is_none_or(|t| !key.kind.status(t).trusted.contains(&key.public.id)))
        };
        RotationInput {
            desired: &key.public,
            is_urgent: key.is_urgent || key.is_hurried && may_drop(),
            is_distributed: self.reader.caches.nodes.find(lacks_key).is_none(),
            propagation: Duration::from_secs(self.propagation.as_secs()),
            now: whole_seconds(Timestamp::now()).0,
        }
    }

    /// Reads a desired key. None if it had to be created.
    async fn desired(&self, kind: KeyKind, in_use: bool) -> Result<Option<DesiredKey>, Problem> {
        let name = kind.secret();
        let now = SystemTime::now();
        match self.read(name).await? {
            Some(secret) => kind.parse(&secret, now).map(Some).map_err(|error| self.invalid(name, &error)),
            None if in_use => Err(self.missing(name)),
            None => {
                let secret = kind.generate(now).map_err(|error| self.invalid(name, &error))?;
                let created = self.writer.create_secret(&self.namespace, &secret).await;
                if created.map_err(|error| self.request_failed("create", name, &error))? {
                    tracing::info!(target: log_target::TRUST_INSTALLATION,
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

    fn invalid(&self, name: &str, error: &TrustError) -> Problem {
        let message = format!("Secret {name} in namespace {} cannot be used: {error}", self.namespace);
        Problem { reason: Reason::CaInvalid, message }
    }

    fn request_failed(&self, verb: &str, name: &str, error: &kube::Error) -> Problem {
        let message = format!("cannot {verb} Secret {name} in namespace {}: {}", self.namespace, describe(error));
        Problem { reason: Reason::ApplyFailed, message }
    }
}
