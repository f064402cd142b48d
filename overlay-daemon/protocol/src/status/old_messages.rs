//! Recognizes the rejections of version 0.12, which have no reason. Only this module reads the message of a rejection.

use super::reason::{ErrorReason, Setting};

/// The beginnings of the messages by whose reason a program decides.
const REASONS: [(&str, ErrorReason); 5] = [
    ("the daemon is stopping", ErrorReason::Stopping),
    ("this identity is not a configured peer", ErrorReason::NotAPeer),
    ("this daemon does not carry the tenant", ErrorReason::ForeignTenant),
    ("the token is for another subject", ErrorReason::OtherSubject),
    ("no peer has confirmed the write in time", ErrorReason::UnconfirmedWrite),
];

/// The beginnings of the messages of caps.
const CAPS: [(&str, Setting); 18] = [
    ("the session has too many requests in flight: raise the quota overlay.inflight", Setting::Inflight),
    ("the session has too many requests in flight: raise the quota overlay.per_peer", Setting::PerPeerInflight),
    ("the daemon has too many requests in flight", Setting::Inflight),
    ("the application has too many requests in flight", Setting::Inflight),
    ("the session makes too many requests a second: raise the quota overlay.rps", Setting::Rps),
    ("the session makes too many requests a second: raise the quota overlay.per_peer", Setting::PerPeerRps),
    ("the daemon gets too many requests a second", Setting::Rps),
    ("the application makes too many requests a second: raise the quota", Setting::Rps),
    ("the application makes too many requests a second: raise its quota", Setting::ApplicationRps),
    ("the daemon has too many sessions", Setting::MaxSessions),
    ("the daemon's memory is used up", Setting::MemoryBytes),
    ("the daemon sheds writes, because memory is short", Setting::MemoryBytes),
    ("the daemon sheds writes: its queues", Setting::ShedAtPercent),
    ("the links to this daemon's peers are full", Setting::BurstFrames),
    ("daemons of the mesh can't keep up with its publishers", Setting::BurstFrames),
    ("more was published within two seconds than the daemon keeps", Setting::StoreBytes),
    ("too many messages wait for earlier ones", Setting::StoreBytes),
    ("other large writes take the daemon's memory", Setting::ValueBytes),
];

/// The reason and the setting that today's daemon sends in place of a `message` of version 0.12.
pub(super) fn recognize(message: &str) -> (ErrorReason, Option<Setting>) {
    for (beginning, reason) in REASONS {
        if message.starts_with(beginning) {
            return (reason, None);
        }
    }
    for (beginning, setting) in CAPS {
        if message.starts_with(beginning) {
            return (ErrorReason::CapReached, Some(setting));
        }
    }
    (ErrorReason::Other, None)
}
