"""Settings under `tracing:`. An agent without tracing loads only this module."""

import re
from typing import Annotated, Final
from urllib.parse import urlsplit

from msgspec import Meta, Struct

from agent.core.units import Duration, Positive, Share


class TracingConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Spans of requests, sent to a collector over OTLP/HTTP (OpenTelemetry)."""

    endpoint: str = "http://127.0.0.1:4318"
    """``http://host:4318`` or ``https://…``: the collector's, Jaeger's or Tempo's. ``/v1/traces`` is added where it has no path."""
    sample: Share = 0.01
    """Share of the requests without a trace that are sampled. One that comes with a trace goes by what its sender decided."""
    errors: bool = True
    """Whether a request that was answered 5xx, or whose response broke off, has a span though it was not sampled."""
    service: str = ""
    """``service.name`` of all spans, best the application's; `agent.id` where empty."""
    attributes: dict[str, str] = {}
    """Further attributes of the resource, such as ``deployment.environment.name``."""
    query: bool = False
    """Whether spans have the query of the URL, in which there may be what is nobody else's business."""
    headers: dict[str, str] = {}
    """Sent with every export, as for authentication."""
    headers_file: str = ""
    """A file of more of them, ``name: value`` in each line. It is read at each export, so that a new token needs no restart."""
    authorities: str = ""
    """PEM file: whose certificates are believed at an ``https`` endpoint; the system's where empty."""
    compression: bool = True
    """gzip."""
    interval: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 5.0
    """How long a request waits at most for others to be sent with."""
    batch_max: Positive = 512
    """So many requests are sent together, and sooner where there are so many."""
    queue_max: Positive = 4096
    """Requests that may wait; more are dropped and counted."""
    timeout: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 10.0
    """For one export to be answered."""
    retry: Duration = 60.0
    """An export that the collector did not take is tried again for so long, with growing pauses; then it is dropped and counted."""


_TOKEN: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")


def problems(config: TracingConfig) -> list[tuple[str, str]]:
    """What is wrong with it: (path below `tracing`, what was found and expected)."""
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
