//! Keeps a plugin's credential until it expires or is refused, since each run may ask the user to log in.
//!
//! A process acts as one user of one cluster. So all its clients share one credential.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared, ready};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::config::ExecConfig;

use super::plugin::{self, Credential, PluginError};

/// A credential is renewed this long before it expires, so that it is still valid when a request arrives.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_secs(10);

type Outcome = Result<Arc<Credential>, Arc<PluginError>>;
type Run = BoxFuture<'static, Outcome>;

enum State {
    Empty,
    /// The requests that wait for a run own it. When the last one gives up, the plugin is killed.
    Running(WeakShared<Run>),
    Cached {
        credential: Arc<Credential>,
        renew_at: Option<Timestamp>,
    },
}

fn state() -> MutexGuard<'static, State> {
    static STATE: Mutex<State> = Mutex::new(State::Empty);
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The cached credential, or else the result of a run that concurrent callers share.
pub(super) fn current(exec: &ExecConfig) -> Shared<Run> {
    let mut state = state();
    if let State::Cached { credential, renew_at } = &*state
        && renew_at.is_none_or(|at| Timestamp::now() < at)
    {
        return ready(Ok(Arc::clone(credential))).boxed().shared();
    }
    if let State::Running(run) = &*state
        && let Some(run) = run.upgrade()
    {
        return run;
    }
    let run = renew(exec.clone()).boxed().shared();
    *state = run.downgrade().map_or(State::Empty, State::Running);
    run
}

async fn renew(exec: ExecConfig) -> Outcome {
    let outcome = plugin::run(&exec).await.map(Arc::new).map_err(Arc::new);
    *state() = match &outcome {
        Ok(credential) => {
            State::Cached { credential: Arc::clone(credential), renew_at: credential.expiry.map(renewal_time) }
        }
        Err(_) => State::Empty,
    };
    outcome
}

/// A plugin with a cache of its own may return the same credential until it expires, so it is asked early only once.
fn renewal_time(expiry: Timestamp) -> Timestamp {
    expiry.checked_sub(EXPIRY_MARGIN).ok().filter(|early| Timestamp::now() < *early).unwrap_or(expiry)
}

/// Drops a credential that the API server has refused, unless it has been replaced meanwhile.
pub(super) fn discard(refused: &Arc<Credential>) {
    let mut state = state();
    if matches!(&*state, State::Cached { credential, .. } if Arc::ptr_eq(credential, refused)) {
        *state = State::Empty;
    }
}
