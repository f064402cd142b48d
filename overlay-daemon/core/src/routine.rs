//! The rejections that every healthy mesh sends. They send a client to another daemon, follow from a rejection that was
//! counted already, or say that an object does not exist. Only these don't count in `overlay_rejected_total`, on which
//! alerts rest.

use overlay_protocol::rejection::Rejection;
use overlay_protocol::status::{ErrorReason, Reason, Status};

/// The answer of a daemon that drains. Daemons of 0.12 compare its text.
pub(crate) const STOPPING: Rejection =
    Rejection::retry_after(Status::Unavailable, "the daemon is stopping", 1_000).because(ErrorReason::Stopping);
pub(crate) const STARTING: Rejection =
    Rejection::unavailable("the daemon has just started, and no peer is connected that could confirm it")
        .because(ErrorReason::Starting);
pub(crate) const LOADING: Rejection =
    Rejection::unavailable("the daemon has just started, and has not got the values of its peers yet")
        .because(ErrorReason::Starting);
pub(crate) const NEWCOMER: Rejection =
    Rejection::unavailable("this daemon is new, and has not reached the running mesh yet")
        .because(ErrorReason::Starting);
pub(crate) const OUT_OF_TURN: Rejection = Rejection::retry_after(
    Status::Unavailable,
    "an earlier message of this stream was rejected, and has to be repeated first",
    0,
)
.because(ErrorReason::OutOfTurn);
pub(crate) const NO_SUCH_OBJECT: Rejection = Rejection::new(
    Status::NotFound,
    "no daemon has the object: it has expired, was removed, or was never put in this tenant",
)
.because(ErrorReason::NoSuchObject);

/// The `reason` of `overlay_rejected_total` that counts a rejection. None if it is routine.
pub(crate) fn counted_reason(rejection: &Rejection) -> Option<Reason> {
    use ErrorReason::{NoSuchObject, OutOfTurn, Starting, Stopping};
    let is_routine = matches!(rejection.reason, Stopping | Starting | OutOfTurn | NoSuchObject);
    (!is_routine).then(|| rejection.status.reason())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whether_a_rejection_counts_does_not_depend_on_the_wording() {
        for routine in [STOPPING, STARTING, LOADING, NEWCOMER, OUT_OF_TURN, NO_SUCH_OBJECT] {
            assert_eq!(counted_reason(&Rejection { message: "reworded", ..routine }), None, "{routine:?}");
            assert_eq!(counted_reason(&Rejection::unavailable(routine.message)), Some(Reason::Degraded));
        }
    }
}
