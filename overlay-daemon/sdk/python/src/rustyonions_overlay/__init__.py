"""Messages, values and caches of an overlay mesh, through its sidecar. Begin with `Client` or `AsyncClient`.

The manual is overlay-daemon/docs/libraries.md.
"""

from ._cache import AsyncCache, Cache, CacheStats
from ._client import AsyncClient, Client
from ._publisher import AsyncPublisher, Publisher
from ._sidecar import OverlayError
from ._subscription import AsyncSubscription, Gap, Message, Subscription
from ._values import Answer, Listing, Value
from ._watch import AsyncWatch, Watch

__all__ = [
    "Answer",
    "AsyncCache",
    "AsyncClient",
    "AsyncPublisher",
    "AsyncSubscription",
    "AsyncWatch",
    "Cache",
    "CacheStats",
    "Client",
    "Gap",
    "Listing",
    "Message",
    "OverlayError",
    "Publisher",
    "Subscription",
    "Value",
    "Watch",
]
