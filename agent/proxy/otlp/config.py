"""Settings under `tracing:`. An agent without tracing loads only this module."""

import re
from typing import Annotated, Final
from urllib.parse import urlsplit

from msgspec import Meta, Struct

from agent.core.units import Duration, Positive, Share


class TracingConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Spans of requests, sent to a collector over OTLP/HTTP (OpenTelemetry)."""

    endpoint: str = "http://127.0.0.1:4318"
    """URL of the collector, Jaeger or Tempo: ``http://host:4318`` or ``https://…``. ``/v1/traces`` is appended if it has no path."""
    sample: Share = 0.01
    """Sampling rate for requests without trace context. Other requests follow the caller's sampling decision."""
    errors: bool = True
    """Record spans for failed requests even if they were not sampled."""
    service: str = ""
    """``service.name`` of all spans, usually the application's name. Defaults to ``agent.workload``, or else ``agent.id``."""
    attributes: dict[str, str] = {}
    """Further attributes of the resource, such as ``deployment.environment.name``."""
    query: bool = False
    """Include the URL's query string, which may contain sensitive data."""
    headers: dict[str, str] = {}
    """Headers sent with every export, for example for authentication."""
    headers_file: str = ""
    """File of additional headers, one ``name: value`` per line. It is read at each export, so tokens rotate without a restart."""
    authorities: str = ""
    """PEM file with the CAs trusted for an ``https`` endpoint. Defaults to the system trust store."""
    compression: bool = True
    """Compress exports with gzip."""
    interval: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 5.0
    """Maximum wait before a batch is exported."""
    batch_max: Positive = 512
    """Maximum requests per batch. A full batch is exported immediately."""
    queue_max: Positive = 4096
    """Maximum requests queued for export. Further ones are dropped and counted."""
    timeout: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 10.0
    """Timeout for one export."""
    retry: Duration = 60.0
    """How long a failed export is retried with backoff before it is dropped and counted."""


_TOKEN: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")


def problems(config: TracingConfig) -> list[tuple[str, str]]:
    """Return the errors as (path below `tracing`, message)."""
    found = []
    try:
        url = urlsplit(config.endpoint)
        good = url.scheme in ("http", "https") and bool(url.hostname) and (url.port or 1) > 0 and not url.fragment
    except ValueError:
        good = False
    if not good or not config.endpoint.isprintable():
        found.append(("endpoint", f"found {config.endpoint[:80]!r}, expected a URL such as http://collector:4318"))
    for name, value in config.headers.items():
        if _TOKEN.fullmatch(name) is None or not value.isprintable():
            found.append((f"headers.{name[:40]}", "found an invalid header name or a non-printable value"))
    if config.batch_max > config.queue_max:
        found.append(("batch_max", f"found {config.batch_max}, expected at most queue_max ({config.queue_max})"))
    return found
