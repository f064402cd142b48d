//! Objects by name. Each request has a session of its own, so that no message waits behind an object.

mod types;
mod request;
mod reader;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use overlay_core::control::Operation;
use overlay_core::identity::TenantId;
use overlay_core::object::ObjectName;

use crate::endpoint::Connector;
use crate::timeouts;
use crate::token::Token;

pub use reader::ObjectReader;
pub use types::{ObjectError, ObjectInfo, PutOptions};
pub use writer::ObjectWriter;

/// The objects of a mesh, in a client's tenant.
///
/// ```no_run
/// use overlay_client::{Client, PutOptions};
/// use tokio::fs::File;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let objects = Client::local("/run/overlay/overlay.sock").objects();
/// let name = objects.put(File::open("model.bin").await?, PutOptions::default()).await?.name;
///
/// let mut model = objects.get(name).await?.into_async_read();
/// tokio::io::copy_buf(&mut model, &mut File::create("copy.bin").await?).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Objects {
    connector: Arc<Connector>,
    token: Token,
    tenant: TenantId,
    timeout: Duration,
}

impl Objects {
    pub(crate) fn new(connector: Arc<Connector>, token: Token, tenant: TenantId) -> Self {
        Self { connector, token, tenant, timeout: timeouts::OBJECT }
    }

    /// Sets for how long a request is repeated while no daemon is available, at most a day. The default is 30 s. A transfer
    /// that makes progress takes as long as it needs.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(timeouts::MAX_PUBLISH), ..self }
    }

    /// Looks an object up without fetching it. None after 5 s, if no daemon has all of it.
    ///
    /// # Errors
    /// The token doesn't allow to get objects, or no daemon is available.
    pub async fn has(&self, name: ObjectName) -> Result<Option<ObjectInfo>, ObjectError> {
        self.look_up(name, &Operation::Has { name }).await
    }

    /// Removes an object from all daemons. Returns whether there was one. Other daemons hear of it within moments.
    ///
    /// # Errors
    /// The token doesn't allow to put objects, or no daemon is available.
    pub async fn remove(&self, name: ObjectName) -> Result<bool, ObjectError> {
        Ok(self.look_up(name, &Operation::Remove { name }).await?.is_some())
    }

    async fn look_up(&self, name: ObjectName, operation: &Operation) -> Result<Option<ObjectInfo>, ObjectError> {
        match self.open(operation, &mut self.retries()).await {
            Ok((request, answer)) => {
                request.close().await;
                ObjectInfo::of(name, answer).map(Some)
            }
            Err(ObjectError::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
