"""The heartbeats by which a relay vouches that it has passed on every change of a database."""

from ._connection import Event

_HEARTBEAT = "application/vnd.rustyonions.overlay.heartbeat+json"
# A heartbeat counts for so many seconds.
HEARTBEAT_LIFETIME = 5.0


def is_heartbeat(event: Event) -> bool:
    return str(event.get("datacontenttype")).partition(";")[0].strip().lower() == _HEARTBEAT
