//! Watches the key, and says when the files may be old.

use std::time::{Duration, SystemTime};

use overlay_client::{Change, Value, ValueError, ValueState, Values, Version};
use tokio::sync::watch;

use super::options::FollowOptions;
use crate::changes::{Changes, Event};
use crate::log::{LastWarning, Log};

/// What the mesh says about the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wanted {
    /// None while the key is absent or unknown.
    pub(super) value: Option<Value>,
    pub(super) knowledge: Knowledge,
    /// Since when the mesh has lost no write. None until a daemon has answered.
    pub(super) remembers_since: Option<SystemTime>,
}

/// How far the value can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Knowledge {
    /// The watch is beginning.
    #[default]
    Awaited,
    /// No daemon has been current since the watch began. Files from an earlier run may be newer than the value.
    Doubtful,
    /// The value was current, or was set while the follower watched.
    Reliable,
}

impl Wanted {
    fn handle_state(&mut self, state: &ValueState) {
        self.remembers_since = self.remembers_since.max(state.remembers_since());
        if state.doubt().is_none() {
            self.knowledge = Knowledge::Reliable;
        } else if self.knowledge == Knowledge::Awaited {
            self.knowledge = Knowledge::Doubtful;
        }
    }

    fn handle_value(&mut self, value: Value) {
        // The first values of a daemon that has only just answered are no news.
        if self.knowledge == Knowledge::Doubtful && self.remembers_since.is_some() {
            self.knowledge = Knowledge::Reliable;
        }
        self.value = Some(value);
    }
}

/// Keeps `sender` current. It returns only if the first watch is refused.
pub(super) async fn track(
    values: &Values,
    options: &FollowOptions,
    log: &Log,
    sender: &watch::Sender<Wanted>,
) -> ValueError {
    let key = &options.key;
    let path = options.path.display();
    let mut changes = Changes::new(values.clone(), vec![key.into()]);
    if options.retries_refusals {
        changes.retry_refusals();
    }
    let mut wanted = Wanted::default();
    // None until the present watch has sent a state.
    let mut state: Option<ValueState> = None;
    // A watch keeps a value that the mesh has forgotten.
    let mut forgotten: Option<Version> = None;
    let mut warning = LastWarning::default();
    loop {
        match changes.next().await {
            Err(error) => return error,
            Ok(Event::Change(Change::Set(value))) => wanted.handle_value(value),
            Ok(Event::Change(Change::Removed(_))) => wanted.value = None,
            Ok(Event::Change(Change::State(next))) => {
                if wanted.remembers_since.is_some() && next.remembers_since() > wanted.remembers_since {
                    forgotten = wanted.value.as_ref().filter(|value| is_older(value, &next)).map(Value::version);
                }
                wanted.handle_state(&next);
                state = Some(next);
            }
            Ok(Event::Change(_)) => {}
            Ok(Event::Interrupted(error)) => {
                warning.raise(log, format!("{path} is left as it is, and may be old or missing: {error}"));
                wanted = Wanted { remembers_since: wanted.remembers_since, ..Wanted::default() };
                state = None;
            }
        }
        match state.as_ref().map(|state| why_old(options, state, &wanted, forgotten)) {
            Some(Some(cause)) => {
                warning.raise(log, format!("{path} is left as it is, and may be old or missing: {cause}"))
            }
            Some(None) if warning.clear() => log.info(format!("the mesh has a current value for {key}")),
            _ => {}
        }
        if *sender.borrow() != wanted {
            sender.send_replace(wanted.clone());
        }
    }
}

/// Whether a value was written before the time since which the mesh remembers.
fn is_older(value: &Value, state: &ValueState) -> bool {
    Some(SystemTime::UNIX_EPOCH + Duration::from_millis(value.version().unix_ms())) < state.remembers_since()
}

fn why_old(options: &FollowOptions, state: &ValueState, wanted: &Wanted, forgotten: Option<Version>) -> Option<String> {
    match (state.doubt(), state.unknown(), &wanted.value) {
        (Some(doubt), ..) => Some(doubt.to_string()),
        (None, Some(unknown), _) => Some(unknown.to_string()),
        (None, None, None) => Some(format!("{} has no value", options.key)),
        (None, None, Some(value)) if forgotten == Some(value.version()) => {
            Some(format!("the mesh may have forgotten {}", options.key))
        }
        (None, None, Some(_)) => None,
    }
}
