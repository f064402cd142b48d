//! Keeps the last good version alive while a source withholds its input.

use overlay_client::{REPORT_PREFIX, Topic, ValueError, ValueSet};

use super::attempts::Destination;
use super::publish::Source;

impl Source {
    /// Writes again what the mesh has. A copy of the last sync would not do, since it could replace the newer files of
    /// another source.
    pub(super) async fn renew(&self) -> Result<(), ValueError> {
        let taken = self.take_version().await?;
        let (values, state) = self.values.list(vec![self.keys.clone()]).await?;
        if let Some(doubt) = state.doubt() {
            return Err(ValueError::Unavailable(doubt.to_string()));
        }
        let mut set = ValueSet::default();
        for value in values.iter().filter(|value| !value.key().starts_with(REPORT_PREFIX)) {
            let Ok(key) = value.key().parse::<Topic>() else { continue };
            let content_type = value.content_type().unwrap_or_default();
            match value.object() {
                Some(name) => self.values.add_object(&mut set, &key, content_type, name).await?,
                None => set.insert(&key, content_type, &value.bytes().unwrap_or_default())?,
            }
        }
        if set.is_empty() { Ok(()) } else { self.commit(&set, taken).await }
    }
}
