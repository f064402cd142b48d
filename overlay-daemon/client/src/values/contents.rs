//! Content above 64 KiB, which is an object that the value names.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_core::object::ObjectName;
use tokio::io::AsyncRead;

use super::Values;
use super::types::{SetOptions, Value, ValueError};
use crate::error::Rejection;
use crate::objects::{ObjectError, ObjectInfo, Objects, PutOptions};

impl Values {
    fn objects(&self) -> Objects {
        Objects::new(Arc::clone(&self.connector), self.token.clone(), self.tenant).with_timeout(self.timeout)
    }

    /// The content of a value, whether it is small or an object.
    ///
    /// # Errors
    /// [`ValueError::Unknown`] if the mesh has found that the object is lost, and [`ValueError::Unavailable`] if it is out of
    /// reach. If the value has been replaced meanwhile, a token without the right to get objects gets 403.
    pub async fn content(&self, value: &Value) -> Result<BoxStream<'static, Result<Bytes, ValueError>>, ValueError> {
        let Some(name) = value.object() else { return Ok(stream::iter(value.bytes().map(Ok)).boxed()) };
        let error = match self.objects().get(name).await {
            Ok(reader) => return Ok(reader.into_stream().map_err(ValueError::from).boxed()),
            Err(error) => error,
        };
        // Only the key says whether the object is lost.
        if matches!(error, ObjectError::NotFound | ObjectError::Rejected(Rejection { code: 403, .. }))
            && let Ok(key) = value.key().parse()
            && let Err(unknown @ ValueError::Unknown(_)) = self.get(&key).await
        {
            return Err(unknown);
        }
        Err(error.into())
    }

    /// Stores content that a value is about to name. It awaits that value for 15 minutes. Of the options, only the content
    /// type and the size count. See [`ValueSet::insert_object`](super::ValueSet::insert_object).
    ///
    /// # Errors
    /// As [`Self::set_from`].
    pub async fn upload(&self, source: impl AsyncRead, options: &SetOptions) -> Result<ObjectInfo, ValueError> {
        let put = PutOptions::default().with_size(options.size).with_content_type(&options.content_type);
        Ok(self.objects().upload(source, put).await?)
    }

    /// Keeps an object that a value is about to name, for 15 minutes. None if the mesh does not have it.
    ///
    /// # Errors
    /// The token doesn't allow to write values, or no daemon is available.
    pub async fn lease(&self, name: ObjectName) -> Result<Option<ObjectInfo>, ValueError> {
        Ok(self.objects().claim(name).await?)
    }
}

pub(super) fn no_such_object(name: ObjectName) -> ValueError {
    let message = format!("no daemon within reach has the object {name}: set the value to its content");
    ValueError::Rejected(Rejection { code: 404, name: "not_found".into(), message, retry_after: None })
}

impl From<ObjectError> for ValueError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Rejected(rejection) => Self::Rejected(rejection),
            ObjectError::Unavailable(reason) => Self::Unavailable(reason),
            ObjectError::NotFound => Self::Unavailable(
                "no daemon within reach has the value's content, or the value has just changed: repeat the request"
                    .to_owned(),
            ),
            error => Self::Invalid(error.to_string()),
        }
    }
}
