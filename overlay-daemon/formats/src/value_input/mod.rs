//! Reads many values at once, from the body of a request, a file, or the output of a command.

mod extent;
mod member;
mod object;
mod lines;
mod remarks;

use std::hash::{BuildHasher, RandomState};

use encoding_rs::Encoding;
use overlay_client::content::{JsonCheck, flag_warning, is_json};
use overlay_client::{Rejection, Topic, TopicFilter, ValueError, ValueSet, Values, Version};
use overlay_protocol::config;
use overlay_protocol::grant::{TARGET_PREFIX, is_target};
use overlay_transport::system::clock::Clock;
use overlay_transport::system::text;
use tokio::task::yield_now;

use member::JSON;
pub use member::{Content, Member};
use remarks::Remarks;

/// After so many members, other tasks get their turn.
const MEMBERS_PER_TURN: usize = 1_024;
const EXPIRED: &str = "left out, because the time in expires has passed";
const ALL_EXPIRED: &str = "every saved value has passed its end, so no key has changed. To give them new \
                           lifetimes, remove expires from the lines";
const NOT_REPEATABLE: &str = "a request with an Idempotency-Key can't have expires, since each repetition would have \
                              other lifetimes: use ttl, or replace the prefix";
const INVALID_JSON: &str = "not valid JSON, although the content type says so";

/// How the input holds its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One JSON object has a member for each key.
    Object,
    /// Each line is an object with `key` and the content, as in a list.
    Lines,
}

/// The text of many values.
#[derive(Debug)]
pub struct Input {
    text: String,
    layout: Layout,
    /// The time from which the remaining lifetimes are counted.
    now_ms: u64,
    /// Whether each repetition of the request must give the same values.
    is_idempotent: bool,
    is_backup: bool,
}

/// The values of an [`Input`], ready to be written.
pub struct Loaded {
    /// The values.
    pub set: ValueSet,
    /// How many different keys they have.
    pub keys: usize,
    /// How they differ from what the input seems to mean.
    pub warning: Option<String>,
}

impl Input {
    /// Decodes the bytes.
    ///
    /// # Errors
    /// They are no text, or are empty. A failed export prints nothing, and that must not mean that there are no keys.
    pub fn decode(bytes: Vec<u8>, layout: Layout) -> Result<Self, ValueError> {
        let text = text::decode(bytes).map_err(|error| ValueError::Invalid(error.to_string()))?;
        let now_ms = Clock::start().unix_ms();
        match text.trim_ascii() {
            "" => Err(ValueError::Invalid("the input is empty: to say that there are no keys, give {}".to_owned())),
            "{}" => Ok(Self { text, layout: Layout::Object, now_ms, is_idempotent: false, is_backup: false }),
            _ => Ok(Self { text, layout, now_ms, is_idempotent: false, is_backup: false }),
        }
    }

    /// Counts lifetimes from the version of a replace. That is the mesh's time, and is the same when a request is repeated.
    #[must_use]
    pub fn as_of(self, version: Version) -> Self {
        Self { now_ms: version.unix_ms(), ..self }
    }

    /// Treats its lines like those of a saved list.
    #[must_use]
    pub fn of_backup(self) -> Self {
        Self { is_backup: true, ..self }
    }

    /// Refuses lifetimes that depend on the present time.
    pub fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    /// The most memory that [`Self::decode`] takes beside these bytes. Only those with a byte order mark are copied.
    pub fn bytes_to_decode(bytes: &[u8]) -> usize {
        let decoder = Encoding::for_bom(bytes).map(|(encoding, _)| encoding.new_decoder());
        decoder.and_then(|decoder| decoder.max_utf8_buffer_length_without_replacement(bytes.len())).unwrap_or(0)
    }

    /// The most memory that [`Self::or_object`] and [`Self::load`] take beside its text.
    pub fn bytes_to_load(&self) -> usize {
        let text = self.text.as_bytes();
        max_set_bytes(text) + max_members(text) * size_of::<u64>() + extent::bytes_to_parse(text, self.layout)
    }

    /// Takes lines for one object unless the first has a `key`. An object may have any content type.
    pub fn or_object(self) -> Self {
        let is_lines = self.layout == Layout::Lines && lines::has_key(&self.text);
        Self { layout: if is_lines { Layout::Lines } else { Layout::Object }, ..self }
    }

    fn members(&self) -> Box<dyn Iterator<Item = Result<Member<'_>, String>> + Send + '_> {
        match self.layout {
            Layout::Lines => Box::new(lines::members(&self.text)),
            Layout::Object => match object::Members::new(&self.text) {
                Ok(members) => Box::new(members),
                Err(error) => Box::new(std::iter::once(Err(error))),
            },
        }
    }

    /// The members that a replace of `prefix` would set now. It fails as [`Self::load`] does, but needs no mesh.
    pub fn preview(&self, prefix: &TopicFilter) -> impl Iterator<Item = Result<Member<'_>, ValueError>> {
        let checked = self.members().map(move |member| {
            let member = member.map_err(ValueError::Invalid)?;
            check_within(&member.key, Some(prefix))?;
            Ok(member)
        });
        let is_left_out = move |member: &Member<'_>| {
            let has_expired = member.expires_ms.is_some_and(|expires_ms| expires_ms <= self.now_ms);
            has_expired || (is_target(member.key.as_str()) && self.skips_targets(Some(prefix)))
        };
        checked.filter(move |member| !member.as_ref().is_ok_and(is_left_out))
    }

    /// Reads all values, and uploads those that are large. No key changes yet.
    ///
    /// # Errors
    /// A value is not valid or not within `prefix`, or an upload fails.
    pub async fn load(self, values: &Values, prefix: Option<&TopicFilter>) -> Result<Loaded, ValueError> {
        let refuse_lost = |key: &str| {
            let advice = "remove its line, or restore the other values with 'overlay-daemon value replace'";
            let message = format!("the mesh no longer has the content of {key:?}: {advice}");
            Err(ValueError::Rejected(Rejection { code: 404, name: "not_found".into(), message, retry_after: None }))
        };
        self.load_with(values, prefix, refuse_lost).await
    }

    /// Like [`Self::load`], but leaves out the large values of a saved list whose content the mesh no longer has. It passes
    /// their keys to `handle_lost`.
    ///
    /// # Errors
    /// As [`Self::load`], or `handle_lost` fails.
    pub async fn load_with(
        self,
        values: &Values,
        prefix: Option<&TopicFilter>,
        mut handle_lost: impl FnMut(&str) -> Result<(), ValueError>,
    ) -> Result<Loaded, ValueError> {
        // A buffer that grows is copied, and the allocator keeps the old one for a while. Unused capacity takes no memory.
        let mut set = ValueSet::with_capacity(max_set_bytes(self.text.as_bytes()));
        // A hash takes less memory than its key.
        let hasher = RandomState::new();
        let mut hashes = Vec::with_capacity(max_members(self.text.as_bytes()));
        let mut skipped_targets = 0_usize;
        let mut remarks = Remarks::default();
        let mut has_expired_list = false;
        for member in self.members() {
            let Member { key, content_type, content, expires_ms, is_listed } = member.map_err(ValueError::Invalid)?;
            check_within(&key, prefix)?;
            if is_target(key.as_str()) && self.skips_targets(prefix) {
                skipped_targets += 1;
                continue;
            }
            if self.is_idempotent && expires_ms.is_some() {
                return Err(ValueError::Invalid(NOT_REPEATABLE.to_owned()));
            }
            let ttl_ms = expires_ms.map(|expires_ms| expires_ms.saturating_sub(self.now_ms));
            if ttl_ms == Some(0) {
                remarks.add(&key, EXPIRED);
                has_expired_list |= is_listed || self.is_backup;
                continue;
            }
            // A lost key can stay unknown for longer than any `ttl`, but so does one that is lost again without a `ttl`.
            let outlasts_any_ttl = content == Content::Unknown && ttl_ms > Some(config::Values::AMNESIA_MS);
            set.set_next_ttl_ms(if outlasts_any_ttl { None } else { ttl_ms });
            match content {
                Content::Bytes(bytes) => {
                    if let Some(warning) = self.content_warning(&content_type, &bytes) {
                        remarks.add(&key, warning);
                    }
                    values.add(&mut set, &key, &content_type, &bytes).await?;
                }
                Content::Unknown if self.is_backup => set.insert_unknown(&key)?,
                Content::Unknown => {
                    handle_lost(key.as_str())?;
                    continue;
                }
                Content::ListedObject(name) if values.lease(name).await?.is_none() => {
                    handle_lost(key.as_str())?;
                    continue;
                }
                Content::Object(name) | Content::ListedObject(name) => {
                    values.add_object(&mut set, &key, &content_type, name).await?;
                }
            }
            hashes.push(hasher.hash_one(&key));
            if hashes.len() % MEMBERS_PER_TURN == 0 {
                yield_now().await;
            }
        }
        // Nobody restores values in order to delete all keys.
        if has_expired_list && hashes.is_empty() {
            return Err(ValueError::Invalid(ALL_EXPIRED.to_owned()));
        }
        let members = hashes.len();
        hashes.sort_unstable();
        let repeated = hashes.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
        hashes.dedup();
        let keys = hashes.len();
        drop(hashes);
        let example = repeated.and_then(|hash| self.members().flatten().find(|it| hasher.hash_one(&it.key) == hash));
        let mut warnings = Vec::from_iter(remarks.into_warnings());
        if let Some(Member { key, .. }) = example {
            let key = key.as_str();
            let dropped = members - keys;
            warnings.push(format!(
                "{key:?} is given more than once, and its last value counts. Values that were dropped: {dropped}"
            ));
        }
        if skipped_targets > 0 {
            warnings.push(format!(
                "The operator writes the keys under {TARGET_PREFIX}. Values that were skipped: {skipped_targets}"
            ));
        }
        let warning = (!warnings.is_empty()).then(|| warnings.join(". "));
        Ok(Loaded { set, keys, warning })
    }

    /// Invalid JSON is not refused, since a saved list may have a `.json` file with comments.
    fn content_warning(&self, content_type: &str, content: &[u8]) -> Option<&'static str> {
        if self.layout == Layout::Object {
            return None;
        }
        let is_invalid = is_json(content_type) && JsonCheck::whole(content).is_err();
        if is_invalid { Some(INVALID_JSON) } else { flag_warning(content_type, content) }
    }

    /// A saved list of `*` has targets. Restoring them would fail for lack of permission, or give pods outdated files.
    fn skips_targets(&self, prefix: Option<&TopicFilter>) -> bool {
        match prefix {
            Some(prefix) => !is_target(prefix.as_str()),
            None => self.layout == Layout::Lines,
        }
    }
}

/// Each member has a name, which a quotation mark and a colon end, and takes at least as much as `"a":1,`.
fn max_members(text: &[u8]) -> usize {
    let is_after_name = |colon: &usize| text[..*colon].trim_ascii_end().ends_with(b"\"");
    memchr::memchr_iter(b':', text).filter(is_after_name).count().min(text.len() / 6 + 1)
}

/// In a set, a value takes at most one byte more than its text. The first one also has the content type.
fn max_set_bytes(text: &[u8]) -> usize {
    text.len() + max_members(text) + JSON.len()
}

fn check_within(key: &Topic, prefix: Option<&TopicFilter>) -> Result<(), ValueError> {
    match prefix {
        Some(prefix) if !key.as_str().starts_with(prefix.prefix().unwrap_or(prefix.as_str())) => {
            Err(ValueError::Invalid(format!(
                "the key {:?} is not within {}: give each key with its prefix",
                key.as_str(),
                prefix.as_str()
            )))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
