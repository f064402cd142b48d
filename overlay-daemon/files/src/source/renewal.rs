//! Keeps the last good version alive while a source withholds its input.

use std::time::Duration;

use overlay_client::{REPORT_PREFIX, Topic, Value, ValueError, ValueSet};

use super::attempts::Destination;
use super::publish::Source;

impl Source {
    /// Writes again what the mesh has. A copy of the last sync would not do, since it could replace the newer files of
    /// another source. This write would beat a sync that is under way too, so it is made only if a value is about to end.
    ///
    /// Returns whether it has written.
    pub(super) async fn renew(&self) -> Result<bool, ValueError> {
        let taken = self.take_version().await?;
        let (values, state) = self.values.list(vec![self.keys.clone()]).await?;
        if let Some(doubt) = state.doubt() {
            return Err(ValueError::Unavailable(doubt.to_string()));
        }
        let now_ms = taken.version.unix_ms();
        let values: Vec<Value> = values.into_iter().filter(|value| !value.key().starts_with(REPORT_PREFIX)).collect();
        if !values.iter().any(|value| self.may_prolong(value) && is_aging(value, now_ms)) {
            return Ok(false);
        }
        let mut set = ValueSet::default();
        for value in &values {
            let remaining_ms = value.entry().stamp().at_ms.saturating_sub(now_ms).max(1);
            set.set_next_ttl_ms((!self.may_prolong(value)).then_some(remaining_ms));
            let Ok(key) = value.key().parse::<Topic>() else { continue };
            let content_type = value.content_type().unwrap_or_default();
            match value.object() {
                Some(name) => self.values.add_object(&mut set, &key, content_type, name).await?,
                None => set.insert(&key, content_type, &value.bytes().unwrap_or_default())?,
            }
        }
        self.commit(&set, taken).await?;
        Ok(true)
    }

    /// A value keeps its end if its writer has chosen a shorter lifetime than this source would give it.
    fn may_prolong(&self, value: &Value) -> bool {
        let lifetime = Duration::from_millis(lifetime_ms(value));
        value.entry().has_default_lifetime() || self.ttl.is_some_and(|ttl| lifetime >= ttl)
    }
}

fn lifetime_ms(value: &Value) -> u64 {
    value.entry().stamp().at_ms.saturating_sub(value.version().unix_ms())
}

/// Renewals are due at half the lifetime. A third allows for a write that has waited for its input.
fn is_aging(value: &Value, now_ms: u64) -> bool {
    now_ms.saturating_sub(value.version().unix_ms()) >= lifetime_ms(value) / 3
}
