"""What the relay tells about itself: its log, /readyz and /metrics."""

import logging
import math
import time
from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIEnvironment

import prometheus_client

# The seconds for which a cache relies on a heartbeat.
HEARTBEAT_LIFETIME = 5

log = logging.getLogger("relay")
published = prometheus_client.Counter("overlay_relay_messages", "Messages that the mesh has accepted.", ["kind"])


class Health:
    """Logs each change of state once. The HTTP server reads this from other threads."""

    def __init__(self) -> None:
        self._vouched_at: dict[str, float] = {}
        # The last line about each topic. None stands for the whole relay.
        self._logged: dict[str | None, str] = {}

    def handle_topics(self, topics: Iterable[str]) -> None:
        self._vouched_at = {topic: self._vouched_at.get(topic, -math.inf) for topic in topics}
        self._logged = {topic: line for topic, line in self._logged.items() if not topic or topic in self._vouched_at}

    def handle_heartbeat(self, topic: str) -> None:
        self._vouched_at[topic] = time.monotonic()
        self._logged.pop(None, None)
        self._log(topic, logging.INFO, f"vouching for the topic {topic}")

    def handle_fault(self, topic: str | None, reason: str) -> None:
        if topic:
            self._log(topic, logging.WARNING, f"not vouching for the topic {topic}: {reason}")
        elif self._log(None, logging.WARNING, f"not vouching: {reason}"):
            self._logged = {None: self._logged[None]}

    def serve(self, host: str, port: int) -> None:
        def gauge(name: str, text: str) -> prometheus_client.Gauge:
            return prometheus_client.Gauge(f"overlay_relay_{name}", text)

        gauge("ready", "Whether the relay has topics, and vouches for all of them.").set_function(self._is_ready)
        gauge("topics", "Topics that the relay should vouch for.").set_function(lambda: len(self._vouched_at))
        gauge("unvouched_topics", "Topics without a heartbeat in the last 5 s.").set_function(self._count_unvouched)
        for kind in ["keys", "clear", "heartbeat"]:
            published.labels(kind)
        server, _ = prometheus_client.start_http_server(port, host)
        server.set_app(self._answer)

    def _answer(self, request: WSGIEnvironment, respond: StartResponse) -> Iterable[bytes]:
        match request["PATH_INFO"]:
            case "/metrics":
                return list(prometheus_client.make_wsgi_app()(request, respond))
            case "/readyz":
                status = "200 OK" if self._is_ready() else "503 Service Unavailable"
            case _:
                status = "404 Not Found"
        respond(status, [("Content-Type", "text/plain")])
        return [f"{status}\n".encode()]

    def _count_unvouched(self) -> int:
        return sum(time.monotonic() - moment > HEARTBEAT_LIFETIME for moment in self._vouched_at.values())

    def _is_ready(self) -> bool:
        return bool(self._vouched_at) and self._count_unvouched() == 0

    def _log(self, topic: str | None, level: int, line: str) -> bool:
        is_new = self._logged.get(topic) != line
        if is_new:
            self._logged[topic] = line
            log.log(level, "%s", line)
        return is_new
