//! Times as the API server stores them.

use std::time::SystemTime;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

/// Drops the fraction of a second, as the API server does. Otherwise a status that the operator has computed would
/// differ from the stored one, even if nothing has changed.
#[must_use]
pub(crate) fn whole_seconds(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

/// Converts a time of the system's clock. None if it is out of range.
pub(crate) fn from_system(time: SystemTime) -> Option<Time> {
    Timestamp::try_from(time).ok().map(Time)
}
