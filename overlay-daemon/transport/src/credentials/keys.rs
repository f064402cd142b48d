//! The current key set of a daemon. A reload replaces it only with a complete, valid set; until then the
//! old one stays in use.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use overlay_protocol::config::{KeyExchange, Peer, Tls, Token};
use overlay_protocol::identity::{SpiffeId, TenantId};
use overlay_protocol::time::Millis;
use tokio::sync::watch;

use super::files::{Contents, KeyFiles, KmsError};
use super::key_set::KeySet;
use super::peer_token;
use super::verifier::TokenVerifier;

/// The keys of a daemon.
pub struct Keys {
    tls: Tls,
    token: Token,
    current: watch::Sender<Arc<KeySet>>,
    verifier: TokenVerifier,
    state: Mutex<FileState>,
    are_outdated: AtomicBool,
}

/// What the key files held at the last reload.
struct FileState {
    /// The digest of the current set's files.
    current: blake3::Hash,
    /// The digest of the last rejected files, or of the errors if they could not be read.
    rejected: Option<blake3::Hash>,
    /// The policy that the next set is built for.
    key_exchange: KeyExchange,
}

/// The result of a reload.
#[derive(Debug)]
pub enum Reload {
    /// The files did not change.
    Unchanged,
    /// A new set is current.
    Replaced,
    /// The files changed and cannot be used. The old set stays.
    Rejected(Vec<KmsError>),
    /// The files still cannot be used, for reasons that were reported before.
    StillRejected,
}

/// What to do about a certificate for a client.
const DAEMON_IDENTITY: &str =
    "a daemon's has the URI SAN spiffe://TRUST-DOMAIN/ns/NAMESPACE/overlaynode/NAME, optionally followed by /pod/POD";

impl Keys {
    /// Loads the first set. Blocks on files.
    ///
    /// # Errors
    /// Every file that cannot be read or used.
    pub fn load(tls: &Tls, token: &Token, unix_ms: u64) -> Result<Self, Vec<KmsError>> {
        let files = KeyFiles::new(tls, token);
        let contents = Contents::read(&files)?;
        let set = KeySet::build(&files, &contents, 1, unix_ms)?;
        if set.identity().is_client() {
            return Err(vec![
                files.certificate.invalid(format!("is a client's, {}: {DAEMON_IDENTITY}", set.identity())),
            ]);
        }
        let state =
            FileState { current: contents.digest(tls.key_exchange), rejected: None, key_exchange: tls.key_exchange };
        let (current, updates) = watch::channel(Arc::new(set));
        let verifier = TokenVerifier::new(updates);
        Ok(Self {
            tls: tls.clone(),
            token: token.clone(),
            current,
            verifier,
            state: Mutex::new(state),
            are_outdated: false.into(),
        })
    }

    /// The current set.
    #[must_use]
    pub fn current(&self) -> Arc<KeySet> {
        Arc::clone(&self.current.borrow())
    }

    /// The current set, and notice of each new one.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Arc<KeySet>> {
        self.current.subscribe()
    }

    /// Whether the files have changed and can't be used. Doesn't block.
    #[must_use]
    pub fn are_outdated(&self) -> bool {
        self.are_outdated.load(Ordering::Relaxed)
    }

    /// Checks what this daemon presents to `peers` as they do: its certificate when it dials them, and its token for
    /// `tenants`. Without peers, those of its own OverlayNode are assumed. Returns every problem.
    #[must_use]
    pub fn check_for_peers(&self, peers: &[Peer], tenants: &[TenantId], unix_ms: u64) -> Vec<KmsError> {
        let files = KeyFiles::new(&self.tls, &self.token);
        let keys = self.current();
        let mut audiences: BTreeSet<SpiffeId> = peers.iter().map(|peer| peer.identity.without_pod()).collect();
        if audiences.is_empty() {
            audiences.insert(keys.audience().clone());
        }
        let certificate = keys.dial_problem().map(|problem| files.certificate.invalid(problem));
        let token = audiences.iter().find_map(|audience| peer_token::check(&keys, audience, tenants, unix_ms).err());
        certificate.into_iter().chain(token.map(|problem| files.peer_token.invalid(problem))).collect()
    }

    /// A verifier that follows the current set.
    #[must_use]
    pub fn verifier(&self) -> TokenVerifier {
        self.verifier.clone()
    }

    /// Every file that a reload may read.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        KeyFiles::new(&self.tls, &self.token).paths()
    }

    /// Reads the files again, and replaces the current set if they changed. Blocks on files.
    pub fn reload(&self, unix_ms: u64) -> Reload {
        self.reload_locked(&mut self.lock(), unix_ms)
    }

    /// Builds a new set for another key exchange policy. Returns false, and keeps the old policy, if the
    /// files cannot be used now. Blocks on files.
    pub fn set_key_exchange(&self, policy: KeyExchange, unix_ms: u64) -> bool {
        // One lock for the whole attempt: a periodic reload in between would apply a policy that is
        // about to be reverted.
        let mut state = self.lock();
        let old = std::mem::replace(&mut state.key_exchange, policy);
        let applied = matches!(self.reload_locked(&mut state, unix_ms), Reload::Replaced | Reload::Unchanged);
        if !applied {
            state.key_exchange = old;
        }
        applied
    }

    /// Makes the next reload report errors that were reported before.
    pub fn repeat_errors(&self) {
        self.lock().rejected = None;
    }

    /// Evicts tokens from the verifier's cache that were not used for a while.
    pub fn evict_unused_tokens(&self, now: Millis) {
        self.verifier.evict_unused(now);
    }

    /// A new set is for the same daemon. Its peers and clients know it by its identity.
    fn admit(&self, files: &KeyFiles, set: KeySet) -> Result<KeySet, Vec<KmsError>> {
        let current = self.current();
        if set.audience() == current.audience() {
            return Ok(set);
        }
        let problem = format!("is for {}, and this daemon has started as {}", set.identity(), current.identity());
        Err(vec![files.certificate.invalid(format!("{problem}: if that is intended, restart it"))])
    }

    fn lock(&self) -> MutexGuard<'_, FileState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reload_locked(&self, state: &mut FileState, unix_ms: u64) -> Reload {
        let reload = self.read_files(state, unix_ms);
        self.are_outdated.store(state.rejected.is_some(), Ordering::Relaxed);
        reload
    }

    fn read_files(&self, state: &mut FileState, unix_ms: u64) -> Reload {
        let files = KeyFiles { key_exchange: state.key_exchange, ..KeyFiles::new(&self.tls, &self.token) };
        let (digest, built) = match Contents::read(&files) {
            Ok(contents) => {
                let digest = contents.digest(state.key_exchange);
                if digest == state.current {
                    state.rejected = None;
                    return Reload::Unchanged;
                }
                let generation = self.current().generation().saturating_add(1);
                (digest, KeySet::build(&files, &contents, generation, unix_ms).and_then(|set| self.admit(&files, set)))
            }
            Err(errors) => {
                let text: String = errors.iter().map(ToString::to_string).collect();
                (blake3::hash(text.as_bytes()), Err(errors))
            }
        };
        match built {
            Ok(set) => {
                state.current = digest;
                state.rejected = None;
                self.current.send_replace(Arc::new(set));
                Reload::Replaced
            }
            Err(_) if state.rejected == Some(digest) => Reload::StillRejected,
            Err(errors) => {
                state.rejected = Some(digest);
                Reload::Rejected(errors)
            }
        }
    }
}
