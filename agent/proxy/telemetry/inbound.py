"""Counts inbound requests and TCP connections by port and caller."""

from typing import Final

CALLERS_MAX: Final = 256
"""Beyond this many pairs of port and caller, new ones count under `ANY_PORT`. Beyond twice as many, also as `OTHER_CALLERS`."""
SOURCES_MAX: Final = 16
"""The most recent addresses that are kept of each port's plaintext callers."""
ANY_PORT: Final = 0
OTHER_CALLERS: Final = "other"
SELF: Final = "self"
"""The caller when a pod calls itself, which no rule forbids."""


class Results:
    def __init__(self) -> None:
        self.ok = 0
        self.failed = 0
        self.denied = 0


class Source:
    """When the latest request or connection of one address began, on the data path's clock."""

    def __init__(self) -> None:
        self.called_at = 0.0
        self.is_listed = True


class CallerCounters:
    """One caller's traffic to one port. `identity` is its verified SPIFFE ID, or empty without mTLS."""

    def __init__(self, identity: str, port: int) -> None:
        self.identity = identity
        self.port = port
        self.requests = Results()
        self.connections = Results()
        """Those that are not HTTP."""
        self.open = 0
        """Requests in flight, and relayed connections."""
        self.seen_at = 0.0
        """When the latest request or connection that was not denied ended, on the data path's clock. 0 before the first."""
        self.denied_at = 0.0
        self.sources: dict[str, Source] = {}
        """By address, for callers without mTLS."""

    def source(self, address: str) -> Source:
        known = self.sources.get(address)
        if known is not None:
            return known
        if len(self.sources) >= SOURCES_MAX:
            _, oldest = min([(source.called_at, name) for name, source in self.sources.items()])
            self.sources.pop(oldest).is_listed = False
        return self.sources.setdefault(address, Source())

    def deny_connection(self, now: float) -> None:
        self.connections.denied += 1
        self.denied_at = now

    def end_request(self, now: float, is_failed: bool, is_denied: bool) -> None:
        self.open -= 1
        if is_denied:
            self.requests.denied += 1
            self.denied_at = now
            return
        self.seen_at = now
        if is_failed:
            self.requests.failed += 1
        else:
            self.requests.ok += 1


class InboundCounters:
    """The counters of all callers. A port scan or a flood of identities cannot make them grow without bound."""

    def __init__(self) -> None:
        self.callers: dict[tuple[str, int], CallerCounters] = {}
        self._application_port = ANY_PORT
        self._plain: CallerCounters | None = None

    def of(self, identity: str, port: int) -> CallerCounters:
        known = self.callers.get((identity, port))
        if known is not None:
            return known
        if len(self.callers) >= CALLERS_MAX and port != ANY_PORT:
            return self.of(identity, ANY_PORT)
        if len(self.callers) >= 2 * CALLERS_MAX and identity not in ("", OTHER_CALLERS):
            return self.of(OTHER_CALLERS, ANY_PORT)
        return self.callers.setdefault((identity, port), CallerCounters(identity, port))

    def set_application_port(self, port: int) -> None:
        self._application_port = port
        self._plain = None

    def plain(self) -> CallerCounters:
        """The counters of an ingress listener that serves only plain HTTP."""
        if self._plain is None:
            self._plain = self.of("", self._application_port)
        return self._plain
