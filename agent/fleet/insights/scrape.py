"""Reads gauges from the application's Prometheus endpoint."""

import asyncio
from collections.abc import Collection
from math import isfinite
from typing import Final

import aiohttp
from prometheus_client.parser import text_string_to_metric_families

from agent.runtime.http_client import client_session

BYTES_MAX: Final = 4 * 1024 * 1024
TIMEOUT: Final = aiohttp.ClientTimeout(total=5.0)
STANDARD: Final = {
    "process_resident_memory_bytes": "memory",
    "process_open_fds": "descriptors",
    "process_max_fds": "descriptors_limit",
    "process_cpu_seconds_total": "cpu_seconds",
    "process_start_time_seconds": "started",
}


async def scrape(url: str, wanted: Collection[str]) -> dict[str, float]:
    """The standard process metrics and the wanted ones. Raises LookupError."""
    body = bytearray()
    try:
        async with client_session(TIMEOUT) as session, session.get(url, allow_redirects=False) as response:
            if response.status != 200:
                raise ValueError(f"status {response.status}")
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > BYTES_MAX:
                    raise ValueError(f"the response is larger than {BYTES_MAX >> 20} MiB")
        return await asyncio.to_thread(_parse, body.decode(errors="replace"), wanted)
    except (OSError, aiohttp.ClientError) as error:  # their messages can contain the URL's credentials
        raise LookupError(f"cannot scrape insights.metrics_url: {type(error).__name__}") from None
    except ValueError as error:
        raise LookupError(f"cannot scrape insights.metrics_url: {str(error)[:200]}") from None


def _parse(text: str, wanted: Collection[str]) -> dict[str, float]:
    """Of several label sets the largest value counts, as it reaches the limit first."""
    names = (*STANDARD, *wanted)
    found: dict[str, float] = {}
    for family in text_string_to_metric_families("\n".join(line for line in text.splitlines() if line.startswith(names))):
        for sample in family.samples:
            if sample.name in names and isfinite(sample.value):
                name = sample.name if sample.name in wanted else STANDARD[sample.name]
                found[name] = max(float(sample.value), found.get(name, 0.0))
    return found
