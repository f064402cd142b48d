//! Stores and reads the content of large values.
//!
//! Every daemon has every value in memory, so a value holds at most 64 KiB. Larger content is stored as an object, and the
//! value holds the object's name. A *lease* keeps the object from its upload until a value names it.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use overlay_protocol::object::ObjectName;
use tokio::io::AsyncRead;

use super::error::ValueError;
use super::handle::Values;
use super::types::{SetOptions, Value};
use crate::error::Rejection;
use crate::objects::{ObjectError, ObjectInfo, Objects, PutOptions};

impl Values {
    fn objects(&self) -> Objects {
        let objects = Objects::new(Arc::clone(&self.connector), self.token.clone(), self.tenant);
        let objects = objects.with_timeout(self.timeout);
        // Whoever borrows sessions makes few requests. Thousands of followers would only fill the daemons with idle ones.
        if self.borrows_sessions { objects.without_keeping_sessions() } else { objects }
    }

    /// The content of a value, whether it is small or an object.
    ///
    /// # Errors
    /// [`ValueError::Unknown`] if the mesh has found that the object is lost, and [`ValueError::Unavailable`] if the
    /// object is out of reach. If the value has been replaced meanwhile, a token without the right to get objects gets
    /// 403.
    pub async fn content(&self, value: &Value) -> Result<BoxStream<'static, Result<Bytes, ValueError>>, ValueError> {
        let Some(name) = value.object() else {
            let small_content = value.bytes().map(Ok);
            return Ok(stream::iter(small_content).boxed());
        };
        let error = match self.objects().get(name).await {
            Ok(reader) => return Ok(reader.into_stream().map_err(ValueError::from).boxed()),
            Err(error) => error,
        };
        // The object may be lost, or only out of reach. A read of the key tells the two apart.
        let may_be_lost = matches!(error, ObjectError::NotFound | ObjectError::Rejected(Rejection { code: 403, .. }));
        if may_be_lost && let Ok(key) = value.key().parse() {
            let read = self.get(&key).await;
            if let Err(unknown @ ValueError::Unknown(_)) = read {
                return Err(unknown);
            }
        }
        Err(error.into())
    }

    /// Stores content that a value is about to name. The mesh keeps it for 15 minutes without such a value. Of the
    /// options, only the content type and the size count.
    /// See [`ValueSet::insert_object`](super::ValueSet::insert_object).
    ///
    /// # Errors
    /// As [`Self::set_from`].
    pub async fn upload(&self, source: impl AsyncRead, options: &SetOptions) -> Result<ObjectInfo, ValueError> {
        let put = PutOptions::default().with_size(options.size).with_content_type(&options.content_type);
        Ok(self.objects().upload(source, put).await?)
    }

    /// Whether the daemons say that contents of these sizes can't all be uploaded. This is for the command line, and any
    /// version may change it.
    #[doc(hidden)]
    pub async fn lacks_room_for(&self, sizes: Vec<u64>) -> bool {
        self.objects().lacks_room_for(sizes).await
    }

    /// Keeps an object that a value is about to name, for 15 minutes. None if the mesh does not have it.
    ///
    /// # Errors
    /// The token doesn't allow writing values, or no daemon is available.
    pub async fn lease(&self, name: ObjectName) -> Result<Option<ObjectInfo>, ValueError> {
        Ok(self.objects().claim(name).await?)
    }

    /// Like [`Self::lease`], but fails with 404 if the mesh does not have the object.
    pub(super) async fn lease_existing(&self, name: ObjectName) -> Result<ObjectInfo, ValueError> {
        if let Some(object) = self.lease(name).await? {
            return Ok(object);
        }
        let message = format!("no daemon within reach has the object {name}: set the value to its content");
        Err(ValueError::Rejected(Rejection { code: 404, name: "not_found".into(), message, retry_after: None }))
    }
}
