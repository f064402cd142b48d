//! Reads and lists, which a daemon answers or the client's copy.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::identity::{Topic, TopicFilter};
use overlay_core::values::{Answer, Unknown};
use tokio::time::{Instant, timeout};

use super::Values;
use super::cache::Health;
use super::copies::CopyStats;
use super::credential::Credential;
use super::request::MALFORMED;
use super::types::{Value, ValueError, ValueState};
use super::watch::{Watch, checked_keys};
use crate::token::Token;

/// How long the first read of a key waits for the copy to get it. Then it asks a daemon itself.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

impl Values {
    /// Answers [`Self::get`] and [`Self::list`] from a copy in memory, which a daemon keeps current, as the sidecar does.
    ///
    /// The copy has the keys and prefixes that were used in the last ten minutes. After reads of many different keys under
    /// one prefix, it has that whole prefix, and so also knows which keys are absent. While the mesh is away it still
    /// answers, and [`ValueState::doubt`] says so within 10 s. All clones of a [`Client`](crate::Client) share one copy and
    /// one session for each token, which their watches use too.
    ///
    /// ```no_run
    /// # async fn example(client: overlay_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let values = client.values().with_copy();
    /// let (flag, state) = values.get(&"flags/checkout".parse()?).await?;
    /// println!("{flag:?} is current: {}", state.doubt().is_none());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_copy(self) -> Self {
        let is_fixed = matches!(self.token, Token::Fixed(_));
        let fixed = is_fixed.then(|| Credential::read(&self.token).ok()).flatten();
        Self { uses_copy: true, fixed_credential: fixed.map(Arc::new), ..self }
    }

    /// The token as it is now, if the copy is used.
    pub(super) fn copy_credential(&self) -> Result<Option<Arc<Credential>>, ValueError> {
        match &self.fixed_credential {
            Some(fixed) => Ok(Some(Arc::clone(fixed))),
            None if self.uses_copy => Ok(Some(Arc::new(Credential::read(&self.token)?))),
            None => Ok(None),
        }
    }

    /// What all clones of this client hold in memory, and how often that has answered.
    #[must_use]
    pub fn copy_stats(&self) -> CopyStats {
        let (entries, bytes) = self.cache.size();
        CopyStats { entries, bytes, ..self.copies.stats() }
    }

    /// The value of a key, or None if it is absent.
    ///
    /// # Errors
    /// [`ValueError::Unknown`] if the key has a source and the mesh can't vouch for its absence. Otherwise the token doesn't
    /// allow to read it, or no daemon is available.
    pub async fn get(&self, key: &Topic) -> Result<(Option<Value>, ValueState), ValueError> {
        let credential = self.copy_credential()?;
        let copied = credential.as_ref().and_then(|credential| self.get_from_copy(key, credential));
        self.copies.count_read(copied.is_some());
        let answer = match (copied, credential) {
            (Some(answer), _) => answer,
            // These futures are large, and most reads need neither.
            (None, Some(credential)) => Box::pin(self.get_into_copy(key, &credential)).await?,
            (None, None) => Box::pin(self.get_from_daemon(key, Instant::now())).await?,
        };
        single_value(answer)
    }

    /// What [`Self::get`] returns, if the copy has that and it is no large value. This is for the sidecar, and any version
    /// may change it.
    #[doc(hidden)]
    pub fn get_small_at_once(&self, key: &Topic) -> Option<Result<(Option<Value>, ValueState), ValueError>> {
        let answer = self.get_from_copy(key, self.fixed_credential.as_ref()?)?;
        if answer.values.iter().any(|value| value.object().is_some()) {
            return None;
        }
        self.copies.count_read(true);
        Some(single_value(answer))
    }

    fn get_from_copy(&self, key: &Topic, credential: &Credential) -> Option<Answer> {
        self.cache.read_copy(self.tenant, &credential.hash, |view, mirror, time| view.get(mirror, key, time))
    }

    async fn get_from_daemon(&self, key: &Topic, began: Instant) -> Result<Answer, ValueError> {
        let update = self.read(key, began).await?;
        Ok(self.cache.with_view(self.tenant, |view, time| view.handle_read(key, &update, time)).ok_or(MALFORMED)?)
    }

    /// Reads a key that the copy lacks, and adds it if there is room.
    async fn get_into_copy(&self, key: &Topic, credential: &Credential) -> Result<Answer, ValueError> {
        let began = Instant::now();
        if let Some(mut watch) = self.add_to_copy(key.into(), credential) {
            let _ = timeout(LOAD_TIMEOUT.min(self.timeout / 2), await_state(&mut watch)).await;
            if let Some(answer) = self.get_from_copy(key, credential) {
                return Ok(answer);
            }
        }
        match self.get_from_daemon(key, began).await {
            // The copy may have noticed meanwhile that the mesh is away.
            Err(error @ ValueError::Unavailable(_)) => self.get_from_copy(key, credential).ok_or(error),
            answer => answer,
        }
    }

    fn add_to_copy(&self, key: TopicFilter, credential: &Credential) -> Option<Watch> {
        let audience = self.copy_audience();
        let takes_reads = self.cache.takes_reads(&audience, self.max_watched_bytes);
        let has_room = takes_reads.unwrap_or_else(|| self.copies.has_room_for(&audience));
        if !has_room || !credential.allows(std::slice::from_ref(&key), self.cache.time().unix_ms) {
            return None;
        }
        let watch = self.open(audience, vec![key.clone()]).ok()?;
        watch.with_mirror(|mirror, _, time| mirror.handle_miss(&key, time.now)).ok()?;
        Some(watch)
    }

    /// All values of some keys or prefixes, in the order of their keys.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn list(&self, keys: Vec<TopicFilter>) -> Result<(Vec<Value>, ValueState), ValueError> {
        let keys = checked_keys(keys)?;
        let copied = self.copy_credential()?.and_then(|credential| {
            self.cache.read_copy(self.tenant, &credential.hash, |view, id, time| view.mirror(id)?.list(&keys, time))
        });
        self.copies.count_read(copied.is_some());
        let answer = match copied {
            Some(answer) => answer,
            None => await_list(self.watch(keys).await?).await?,
        };
        require_all_keys(&answer)?;
        Ok((answer.values.into_iter().map(Value).collect(), ValueState(answer.state)))
    }
}

/// Waits until a watch's keys are loaded, or it is known that they won't be soon.
async fn await_state(watch: &mut Watch) -> Result<(), ValueError> {
    while !matches!(watch.health(), Health::Connecting(Some(_)))
        && watch.with_mirror(|mirror, reader, _| mirror.state(reader))?.is_none()
    {
        watch.changed().await?;
    }
    Ok(())
}

/// The values of a watch, once its daemon has sent them all.
async fn await_list(mut watch: Watch) -> Result<Answer, ValueError> {
    let no_answer = || ValueError::Unavailable("no daemon has answered".to_owned());
    loop {
        if let Health::Connecting(error) = watch.health() {
            return Err(error.unwrap_or_else(no_answer));
        }
        if !watch.with_mirror(|mirror, reader, _| mirror.has_begun(reader))? {
            return Err(no_answer());
        }
        if let Some(answer) = watch.with_mirror(|mirror, reader, time| mirror.list(reader.keys(), time))? {
            return Ok(answer);
        }
        watch.changed().await?;
    }
}

fn single_value(mut answer: Answer) -> Result<(Option<Value>, ValueState), ValueError> {
    let value = answer.values.pop();
    if value.is_none() || answer.state.unknown == Some(Unknown::Full) {
        require_all_keys(&answer)?;
    }
    Ok((value.map(Value), ValueState(answer.state)))
}

/// Fails unless a key that an answer lacks is absent.
fn require_all_keys(answer: &Answer) -> Result<(), ValueError> {
    if let Some(unknown) = answer.state.explain_unknown() {
        return Err(ValueError::Unknown(unknown));
    }
    match answer.state.doubt.filter(|_| answer.has_source) {
        Some(doubt) => Err(ValueError::Unknown(format!(
            "these keys have a source, and one may have been set out of this daemon's sight: {}",
            doubt.cause.detail()
        ))),
        None => Ok(()),
    }
}
