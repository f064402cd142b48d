"""Keeps a message in the OpenTelemetry trace of its publisher."""

import importlib
import sys


def trace_headers() -> dict[str, str]:
    """The headers for the caller's span. A program that has not imported OpenTelemetry has none."""
    if "opentelemetry.trace" not in sys.modules:
        return {}
    headers: dict[str, str] = {}
    importlib.import_module("opentelemetry.propagate").inject(headers)
    # The sidecar passes only these on.
    return {name: headers[name] for name in ("traceparent", "tracestate") if name in headers}
