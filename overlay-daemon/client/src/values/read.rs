//! Gets, lists and watches values.
//!
//! A handle that uses the copy answers from memory whenever it can. On a miss it adds the key to the copy and waits
//! briefly for it, so that the next read is a hit. If that is not possible or takes too long, it asks a daemon, as a handle
//! without the copy always does.

use std::sync::Arc;
use std::time::Duration;

use overlay_protocol::client::values::{Answer, Mirror};
use overlay_protocol::control::MAX_TOPICS;
use overlay_protocol::identity::{Topic, TopicFilter};
use overlay_protocol::values::{Entry, Unknown};
use tokio::time::{Instant, timeout};

use super::error::{MALFORMED, ValueError};
use super::handle::Values;
use super::mirror_spec::{MirrorKind, MirrorSpec};
use super::mirror_task::MirrorTask;
use super::token_snapshot::TokenSnapshot;
use super::types::{Value, ValueState};
use super::views::CopyRoom;
use super::watch::Watch;

/// How long the first read of a key waits for the copy to load it, before it asks a daemon itself.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// The read waits on while keys arrive at most this far apart.
const MAX_PAUSE_MS: u64 = 1_000;

impl Values {
    /// The value of a key, or None if it is absent.
    ///
    /// # Errors
    /// [`ValueError::Unknown`] if the key's content is lost, or if it has a source and the mesh can't vouch for its
    /// absence. Otherwise the token doesn't allow reading it, or no daemon is available.
    pub async fn get(&self, key: &Topic) -> Result<(Option<Value>, ValueState), ValueError> {
        let token = self.token_for_copy()?;
        if let Some(token) = &token
            && let Some(answer) = self.get_from_copy(key, token)
        {
            self.copies.count_hit();
            return single_value(answer);
        }
        self.copies.count_miss();
        // These futures are boxed because they are large, and a hit needs neither.
        let answer = match token {
            Some(token) => Box::pin(self.get_after_miss(key, &token)).await?,
            None => Box::pin(self.get_from_daemon(key, Instant::now())).await?,
        };
        single_value(answer)
    }

    /// Returns what [`Self::get`] would, without waiting. None unless the token is fixed, the copy has the answer, and the
    /// value is not a large one. This is for the sidecar, and any version may change it.
    #[doc(hidden)]
    pub fn get_small_at_once(&self, key: &Topic) -> Option<Result<(Option<Value>, ValueState), ValueError>> {
        let token = self.fixed_token.as_ref()?;
        let answer = self.get_from_copy(key, token)?;
        let is_large = answer.values.iter().any(|value| value.object().is_some());
        if is_large {
            return None;
        }
        self.copies.count_hit();
        Some(single_value(answer))
    }

    /// All values of some keys or prefixes, in the order of their keys.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn list(&self, keys: Vec<TopicFilter>) -> Result<(Vec<Value>, ValueState), ValueError> {
        let keys = normalize_keys(keys)?;
        let answer = match self.list_from_copy(&keys)? {
            Some(answer) => {
                self.copies.count_hit();
                answer
            }
            None => {
                self.copies.count_miss();
                let watch = self.watch(keys).await?;
                watch.into_list(Mirror::list).await?
            }
        };
        check_missing_keys_are_absent(&answer)?;
        let values = answer.values.into_iter().map(Value).collect();
        Ok((values, ValueState(answer.state)))
    }

    /// Like [`Self::list`], but single keys that are unknown don't fail it. It returns their tombstones beside the values.
    /// This is for a backup, and any version may change it.
    #[doc(hidden)]
    pub async fn list_with_unknown(
        &self,
        prefix: &TopicFilter,
    ) -> Result<(Vec<Value>, Vec<Entry>, ValueState), ValueError> {
        let watch = self.watch(vec![prefix.clone()]).await?;
        let (answer, unknown) = watch.into_list(Mirror::list_with_unknown).await?;
        check_missing_keys_are_absent(&answer)?;
        let values = answer.values.into_iter().map(Value).collect();
        Ok((values, unknown, ValueState(answer.state)))
    }

    /// Watches from 1 to 64 keys, or prefixes such as `flags/*`. If no daemon answers in time, the watch begins anyway, and
    /// soon says that it is not current.
    ///
    /// # Errors
    /// The token doesn't allow reading these keys.
    pub async fn watch(&self, keys: Vec<TopicFilter>) -> Result<Watch, ValueError> {
        let keys = normalize_keys(keys)?;
        let spec = self.choose_mirror(&keys)?;
        let mut watch = self.open_watch(spec, keys)?;
        let begun = timeout(self.timeout, watch.wait_until_begun()).await;
        match begun {
            Ok(Err(error)) => Err(error),
            Ok(Ok(())) | Err(_) => Ok(watch),
        }
    }

    fn get_from_copy(&self, key: &Topic, token: &TokenSnapshot) -> Option<Answer> {
        self.views.read_copy(self.tenant, token, |view, mirror, time| view.get(mirror, key, time))
    }

    fn list_from_copy(&self, keys: &[TopicFilter]) -> Result<Option<Answer>, ValueError> {
        let Some(token) = self.token_for_copy()? else { return Ok(None) };
        Ok(self.views.read_copy(self.tenant, &token, |view, mirror, time| view.mirror(mirror)?.list(keys, time)))
    }

    async fn get_from_daemon(&self, key: &Topic, began: Instant) -> Result<Answer, ValueError> {
        let update = self.request_read(key, began).await?;
        let answer = self.with_view(|view, time| view.handle_read(key, &update, time));
        Ok(answer.ok_or(MALFORMED)?)
    }

    /// Reads a key that the copy lacks, and adds it to the copy if there is room.
    async fn get_after_miss(&self, key: &Topic, token: &TokenSnapshot) -> Result<Answer, ValueError> {
        let began = Instant::now();
        if let Some(mut watch) = self.add_to_copy(key.into(), token) {
            // If the key is not loaded for whatever reason, the request to a daemon will report the error.
            // A quarter of the time is left for that request.
            let _ = timeout(self.timeout * 3 / 4, self.wait_for_copy(&mut watch)).await;
            if let Some(answer) = self.get_from_copy(key, token) {
                return Ok(answer);
            }
        }
        match self.get_from_daemon(key, began).await {
            // The copy may have noticed meanwhile that the mesh is away, and then answers with what it has.
            Err(error @ ValueError::Unavailable(_)) => self.get_from_copy(key, token).ok_or(error),
            result => result,
        }
    }

    /// Waits briefly until the copy has loaded a key, and for longer while keys keep arriving on a slow link.
    async fn wait_for_copy(&self, watch: &mut Watch) -> Result<(), ValueError> {
        let limit = LOAD_TIMEOUT.min(self.timeout / 2);
        loop {
            if let Ok(result) = timeout(limit, watch.wait_until_loaded()).await {
                return result;
            }
            let is_receiving = watch.with_mirror(|mirror, _, time| mirror.is_receiving_keys(MAX_PAUSE_MS, time.now))?;
            if !is_receiving {
                return Ok(());
            }
        }
    }

    /// Asks the copy to load `key`, and returns a watch that tells when it has. None if the copy can't take the key.
    fn add_to_copy(&self, key: TopicFilter, token: &TokenSnapshot) -> Option<Watch> {
        let copy = self.mirror_spec(MirrorKind::Copy);
        let has_room = match self.views.room_for_read(&copy, self.max_watched_bytes) {
            CopyRoom::Available => true,
            CopyRoom::Full => false,
            CopyRoom::NoCopy => self.copies.may_start(&copy),
        };
        let keys = vec![key.clone()];
        if !has_room || !token.may_read(&keys, self.views.time().unix_ms) {
            return None;
        }
        let watch = self.open_watch(copy, keys).ok()?;
        watch.with_mirror(|mirror, _, time| mirror.handle_miss(&key, time.now)).ok()?;
        Some(watch)
    }

    /// The mirror for a watch of `keys`: the copy if that is possible, and otherwise a mirror of exactly these keys.
    fn choose_mirror(&self, keys: &[TopicFilter]) -> Result<MirrorSpec, ValueError> {
        if let Some(token) = self.token_for_copy()?
            && token.may_read(keys, self.views.time().unix_ms)
        {
            let copy = self.mirror_spec(MirrorKind::Copy);
            let is_admitted = self.views.admit_watch(&copy, &token, keys);
            if is_admitted {
                return Ok(copy);
            }
        }
        Ok(self.mirror_spec(MirrorKind::FixedKeys(keys.to_vec())))
    }

    fn mirror_spec(&self, kind: MirrorKind) -> MirrorSpec {
        MirrorSpec::new(self.tenant, &self.token, kind)
    }

    /// Opens a watch at the mirror with this spec, and starts that mirror if it doesn't run yet.
    fn open_watch(&self, spec: MirrorSpec, keys: Vec<TopicFilter>) -> Result<Watch, ValueError> {
        let opened = self.views.open_reader(&spec, keys, |id, signals| {
            let task = MirrorTask {
                id,
                signals,
                connector: Arc::clone(&self.connector),
                views: Arc::clone(&self.views),
                sessions: Arc::clone(&self.sessions),
                token: self.token.clone(),
                is_copy: spec.is_copy(),
                max_bytes: self.max_watched_bytes,
            };
            task.run()
        })?;
        if spec.is_copy() {
            self.copies.keep(spec, &opened.handle);
        }
        Ok(Watch::new(opened, self.max_watched_bytes))
    }
}

/// Sorts the keys of a list or watch, removes duplicates, and checks their number.
fn normalize_keys(mut keys: Vec<TopicFilter>) -> Result<Vec<TopicFilter>, ValueError> {
    keys.sort();
    keys.dedup();
    if keys.is_empty() || keys.len() > MAX_TOPICS {
        return Err(ValueError::Invalid(format!("name 1 to {MAX_TOPICS} keys or prefixes, not {}", keys.len())));
    }
    Ok(keys)
}

/// Turns the answer for one key into the result of a read.
fn single_value(mut answer: Answer) -> Result<(Option<Value>, ValueState), ValueError> {
    let value = answer.values.pop();
    // A daemon that has dropped values for lack of room may have dropped a newer version of this one.
    let daemon_is_full = answer.state.unknown == Some(Unknown::Full);
    if value.is_none() || daemon_is_full {
        check_missing_keys_are_absent(&answer)?;
    }
    Ok((value.map(Value), ValueState(answer.state)))
}

/// Fails with [`ValueError::Unknown`] if a key that `answer` lacks may have a value nevertheless.
fn check_missing_keys_are_absent(answer: &Answer) -> Result<(), ValueError> {
    if let Some(reason) = answer.state.explain_unknown() {
        return Err(ValueError::Unknown(reason));
    }
    if answer.has_source
        && let Some(doubt) = answer.state.doubt
    {
        return Err(ValueError::Unknown(format!(
            "these keys have a source, and one may have been set out of this daemon's sight: {}",
            doubt.cause.detail()
        )));
    }
    Ok(())
}
