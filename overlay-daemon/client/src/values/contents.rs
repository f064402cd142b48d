//! Content above 64 KiB, which is an object that the value names.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_core::object::ObjectName;
use overlay_core::values::LEASE_MS;
use tokio::io::AsyncRead;

use super::Values;
use super::types::{SetOptions, Value, ValueError};
use crate::error::Rejection;
use crate::objects::{ObjectError, ObjectInfo, Objects, PutOptions};

const LEASE: Duration = Duration::from_millis(LEASE_MS);

impl Values {
    fn objects(&self) -> Objects {
        Objects::new(Arc::clone(&self.connector), self.token.clone(), self.tenant).with_timeout(self.timeout)
    }

    /// The content of a value, whether it is small or an object.
    ///
    /// # Errors
    /// The object is lost, or no daemon is available. If the value has been replaced meanwhile, a token without the right to
    /// get objects gets 403.
    pub async fn content(&self, value: &Value) -> Result<BoxStream<'static, Result<Bytes, ValueError>>, ValueError> {
        Ok(match value.object() {
            Some(name) => self.objects().get(name).await?.into_stream().map_err(ValueError::from).boxed(),
            None => stream::iter(value.bytes().map(Ok)).boxed(),
        })
    }

    /// Stores content that a value is about to name.
    pub(super) async fn upload(&self, source: impl AsyncRead, options: &SetOptions) -> Result<ObjectInfo, ValueError> {
        let put =
            PutOptions::default().with_size(options.size).with_ttl(LEASE).with_content_type(&options.content_type);
        Ok(self.objects().put(source, put).await?)
    }

    /// Keeps an object that a value is about to name. None if the mesh does not have it.
    pub(super) async fn lease(&self, name: ObjectName) -> Result<Option<ObjectInfo>, ValueError> {
        Ok(self.objects().extend(name, LEASE).await?)
    }
}

pub(super) fn no_such_object(name: ObjectName) -> ValueError {
    let message = format!("no daemon has the object {name} any more: set the value to its content");
    ValueError::Rejected(Rejection { code: 404, name: "not_found".into(), message, retry_after: None })
}

impl From<ObjectError> for ValueError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::Rejected(rejection) => Self::Rejected(rejection),
            ObjectError::Unavailable(reason) => Self::Unavailable(reason),
            ObjectError::NotFound => Self::Unknown(
                "the object with the value's content is lost or was removed: set the value again".to_owned(),
            ),
            error => Self::Invalid(error.to_string()),
        }
    }
}
