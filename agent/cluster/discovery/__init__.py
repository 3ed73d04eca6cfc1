"""Polls discovery sources for member addresses and notifies a subscriber.

A failing source is counted, logged and retried indefinitely with backoff. Its last result stays in effect, so a resolver outage
changes nothing.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from agent.core.backoff import exponential_delay_s
from agent.core.host_port import Place, split_optional_port
from agent.runtime.log import Logger

PLACES_MAX: Final = 4096
"""Maximum addresses per source. A larger result counts as a failure."""
FIND_TIMEOUT_S: Final = 10.0
BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 60.0
RETRY_MAX_S: Final = 10.0
"""The longest wait after a failed lookup. A headless Service's name does not resolve until its first pod is back."""


class Source(Protocol):
    """A source of member addresses. `tests/cluster/contract/test_discovery.py` defines the contract."""

    name: str
    """For logs and metrics, such as ``dns:members.example``."""
    interval_s: float
    """Polling interval after a successful lookup."""
    left_out: str
    """What a partial result omitted and why; empty if the last result was complete."""

    async def find(self) -> tuple[Place, ...]:
        """Return the resolved addresses, sorted and deduplicated. Raises OSError or ValueError on failure."""

    async def close(self) -> None:
        """Release resources. Safe to call without a previous `find`."""


def parse_place(text: str, default_port: int) -> Place:
    """Parse ``host``, ``host:port``, ``address``, ``[IPv6]`` or ``[IPv6]:port``. Raises ValueError."""
    host, port = split_optional_port(text.strip(), default_port)
    if not host or not port.isdecimal() or not 0 < int(port) < 65536 or any(character in host for character in "[]/ "):
        raise ValueError(f"found {text!r}, expected host, host:port or [IPv6]:port")
    return host, int(port)


def ordered(addresses: Sequence[Place] | set[Place]) -> tuple[Place, ...]:
    """Sort and deduplicate addresses. Raises ValueError if there are too many."""
    if len(addresses) > PLACES_MAX:
        raise ValueError(f"found {len(addresses)} addresses, expected at most {PLACES_MAX}")
    return tuple(sorted(set(addresses)))


class SourceStatus:
    """One source's counters, for metrics."""

    def __init__(self) -> None:
        self.answers = 0
        self.failures = 0
        self.failures_in_a_row = 0
        self.last_error = ""
        self.left_out = ""
        self.places: tuple[Place, ...] = ()


class Discovery:
    """Polls all sources and passes each result to `found`. `uniform` returns a random number in [0, 1)."""

    def __init__(
        self, sources: Sequence[Source], found: Callable[[str, tuple[Place, ...]], None], log: Logger, uniform: Callable[[], float]
    ) -> None:
        self._sources = tuple(sources)
        self._found = found
        self._log = log
        self._uniform = uniform
        self.source_status: dict[str, SourceStatus] = {source.name: SourceStatus() for source in sources}

    async def run(self) -> None:
        """Poll until cancelled, then close every source."""
        try:
            await asyncio.gather(*(self._poll(source) for source in self._sources))
        finally:
            await asyncio.gather(*(source.close() for source in self._sources), return_exceptions=True)

    async def _poll(self, source: Source) -> None:
        status = self.source_status[source.name]
        while True:
            try:
                async with asyncio.timeout(FIND_TIMEOUT_S):
                    addresses = await source.find()
            except Exception as error:  # sources use third-party code and may raise anything
                self._on_failure(source.name, status, f"{type(error).__name__}: {error}" if str(error) else type(error).__name__)
                await asyncio.sleep(min(backoff_s(status.failures_in_a_row, self._uniform()), RETRY_MAX_S))
                continue
            if status.failures_in_a_row:
                self._log.info("discovery_recovered", source=source.name, failures=status.failures_in_a_row)
            status.answers += 1
            status.failures_in_a_row = 0
            status.places = addresses
            if source.left_out != status.left_out:
                status.left_out = source.left_out
                if status.left_out:
                    self._log.warning("discovery_incomplete", source=source.name, text=status.left_out[:500])
                else:
                    self._log.info("discovery_complete", source=source.name)
            self._found(source.name, addresses)
            await asyncio.sleep(source.interval_s * (0.9 + 0.2 * self._uniform()))

    def _on_failure(self, name: str, status: SourceStatus, text: str) -> None:
        status.failures += 1
        status.failures_in_a_row += 1
        if status.failures_in_a_row == 1 or text != status.last_error:
            self._log.warning("discovery_failed", source=name, text=text[:500])
        status.last_error = text


def backoff_s(failures: int, uniform: float) -> float:
    """Return an exponential backoff with full jitter, at least half the first step, so that agents do not retry together."""
    ceiling = exponential_delay_s(BACKOFF_FIRST_S, BACKOFF_MAX_S, failures - 1)
    return max(BACKOFF_FIRST_S / 2, ceiling * uniform)
