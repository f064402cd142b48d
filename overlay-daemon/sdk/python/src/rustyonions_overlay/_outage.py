"""Decides what to log when a cache stops being current."""

# A cache is not current for a shorter time whenever it starts, or its sidecar does.
_LASTING = 10.0


class OutageLog:
    """An outage that lasts gets one line, and another at its end."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self._since: float | None = None
        self._is_logged = False

    def line(self, reason: str | None, now: float) -> str | None:
        if reason is None:
            since = self._since if self._is_logged else None
            self._since = None
            self._is_logged = False
            return None if since is None else f"the cache of {self._topic} is current again after {now - since:.0f} s"
        if self._since is None:
            self._since = now
        if self._is_logged or now - self._since < _LASTING:
            return None
        self._is_logged = True
        return f"the cache of {self._topic} is not current, so all reads go to its loader: {reason}"
