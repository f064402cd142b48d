"""Publishes within spans of OpenTelemetry. The argument is a topic."""

import asyncio
import sys

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from rustyonions_overlay import AsyncClient, Client

topic = sys.argv[1]
incoming = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "shop=7"}
context = TraceContextTextMapPropagator().extract(incoming)
with Client() as client:
    client.publish(topic, "outside")
    with TracerProvider().get_tracer("shop").start_as_current_span("order", context):
        client.publish(topic, "threads")
        asyncio.run(AsyncClient().publish(topic, "asyncio"))
        client.publish(topic, "explicit", traceparent=f"00-{'3' * 32}-{'4' * 16}-01")
