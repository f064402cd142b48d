//! Requests about objects that transfer none of their bytes.

use std::time::Duration;

use bytes::Bytes;
use overlay_protocol::control::{LaterOperation, Operation, json};
use overlay_protocol::object::{Holding, ObjectName, ObjectRecord};

use super::handle::Objects;
use super::request::Request;
use super::types::{ObjectError, ObjectInfo};
use crate::error::SessionError;

/// More copies than any daemon has.
const MAX_LISTED: usize = 65_536;

impl Objects {
    /// Looks an object up without fetching it. None if no daemon has all of it. While a daemon is missing,
    /// that answer takes 5 s.
    ///
    /// # Errors
    /// The token doesn't allow getting objects, or no daemon is available.
    pub async fn has(&self, name: ObjectName) -> Result<Option<ObjectInfo>, ObjectError> {
        let opened = self.open(json(&Operation::Has { name })).await;
        self.read_description(name, opened)
    }

    /// Removes an object from all daemons. Returns whether there was one. Other daemons hear of it within moments.
    ///
    /// # Errors
    /// The token doesn't allow putting objects, a value uses the object, or no daemon is available.
    pub async fn remove(&self, name: ObjectName) -> Result<bool, ObjectError> {
        let removed = self.change(name, json(&Operation::Remove { name })).await?;
        Ok(removed.is_some())
    }

    /// Keeps an object for at least `ttl` from now, without an upload. None if no daemon has it.
    ///
    /// # Errors
    /// The token doesn't allow putting objects, `ttl` is not 1 second to 30 days, or the object's keepers have not
    /// confirmed it.
    pub async fn extend(&self, name: ObjectName, ttl: Duration) -> Result<Option<ObjectInfo>, ObjectError> {
        let ttl_ms = crate::timeouts::lifetime_ms(ttl);
        self.change(name, json(&LaterOperation::Extend { name, ttl_ms })).await
    }

    /// Keeps an object for a value that is about to name it. None if no daemon has it.
    pub(crate) async fn claim(&self, name: ObjectName) -> Result<Option<ObjectInfo>, ObjectError> {
        self.change(name, json(&LaterOperation::Claim { name })).await
    }

    /// The copies of one daemon and its remaining capacity, for the command line. Any version may change this.
    #[doc(hidden)]
    pub async fn list(&self) -> Result<(Vec<Holding>, u64), ObjectError> {
        let (mut request, mut record) = self.open(json(&LaterOperation::List {})).await?;
        let mut holdings = Vec::new();
        loop {
            match record {
                ObjectRecord::Holding(holding) if holdings.len() < MAX_LISTED => holdings.push(holding),
                ObjectRecord::Capacity(bytes) => {
                    self.finish(request);
                    return Ok((holdings, bytes));
                }
                _ => return Err(SessionError::Protocol("the daemon's list cannot be read").into()),
            }
            record = request.next().await?;
        }
    }

    /// Sends a request whose START changes the object.
    ///
    /// A kept session may be slow, and the START would then be sent again. The first one could arrive late, and change a
    /// later upload of the same bytes. So this takes a new session.
    async fn change(&self, name: ObjectName, start: Bytes) -> Result<Option<ObjectInfo>, ObjectError> {
        let opened = self.open_in_new_session(start).await;
        self.read_description(name, opened)
    }

    /// Ends a request whose only answer describes the object. None if there is no such object.
    fn read_description(
        &self,
        name: ObjectName,
        opened: Result<(Request, ObjectRecord), ObjectError>,
    ) -> Result<Option<ObjectInfo>, ObjectError> {
        match opened {
            Ok((request, answer)) => {
                self.finish(request);
                ObjectInfo::of(name, answer).map(Some)
            }
            Err(ObjectError::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
