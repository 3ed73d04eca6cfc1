"""An agent's list of its pod's callers. Unlike the metrics, it has the addresses of those without mTLS."""

from collections.abc import Iterator
from typing import Final, Literal

from msgspec import Struct

from agent.core.identity.policy import ANONYMOUS
from agent.proxy.telemetry.inbound import ANY_PORT, CallerCounters, InboundCounters

PATH: Final = "/callers"


class Caller(Struct, frozen=True, omit_defaults=True):
    """One identity at one port. Times are seconds before the report."""

    port: str
    caller: str
    protocol: Literal["http", "tcp"]
    idle_s: float | None = None
    """Since its last call that was not denied, or 0 while one is open."""
    denied_s: float | None = None
    sources: dict[str, float] = {}
    """Without mTLS: the latest addresses, and when each last called."""


class CallerReport(Struct, frozen=True):
    callers: list[Caller]


def port_label(counters: CallerCounters) -> str:
    return "other" if counters.port == ANY_PORT else str(counters.port)


def caller_report(inbound: InboundCounters, now: float) -> CallerReport:
    return CallerReport(list(_callers(inbound, now)))


def _callers(inbound: InboundCounters, now: float) -> Iterator[Caller]:
    def age_s(at: float) -> float:
        return round(max(now - at, 0.0), 3)

    for counters in inbound.callers.values():
        connections = counters.connections
        yield Caller(
            port=port_label(counters),
            caller=counters.identity or ANONYMOUS,
            protocol="tcp" if connections.ok or connections.failed or connections.denied else "http",
            idle_s=0.0 if counters.open else age_s(counters.seen_at) if counters.seen_at else None,
            denied_s=age_s(counters.denied_at) if counters.denied_at else None,
            sources={address: age_s(source.called_at) for address, source in counters.sources.items() if address},
        )
