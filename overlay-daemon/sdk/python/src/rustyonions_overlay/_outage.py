"""Logs when a cache stops being current."""

from . import _clock
from ._process import warn
from ._stream import Follower

# Shorter outages are not logged. A cache has one whenever it starts, or its sidecar restarts.
_LASTING = 10.0
_CHECK_EVERY = 1.0


def log_outages(topic: str, cache: Follower) -> None:
    """Runs until the cache is closed. An outage that lasts gets one line, and another at its end.

    It needs a thread of its own, because the follower's thread may wait for a frozen sidecar for much longer.
    """
    since = _clock.now()
    is_logged = False
    while not cache.closed.wait(_CHECK_EVERY) and not cache.is_closed:
        reason = cache.reason
        now = _clock.now()
        if reason is None:
            if is_logged:
                warn(f"the cache of {topic} is current again after {now - since:.0f} s")
            since = now
            is_logged = False
        elif not is_logged and now - since >= _LASTING:
            is_logged = True
            warn(f"the cache of {topic} is not current, so all reads go to its loader: {reason}")
