//! How full a limited resource is. Quotas, memory and queues all report it on this scale.

/// `used` as a percentage of `limit`, 0 to 100. A limit of 0 is full.
#[must_use]
pub fn utilization(used: u64, limit: u64) -> u8 {
    let share = used.saturating_mul(100).checked_div(limit).unwrap_or(100);
    u8::try_from(share.min(100)).unwrap_or(100)
}
