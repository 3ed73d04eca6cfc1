"""Advisory information from peers: breakers that they have opened, and the load that endpoints report.

Reports never reject a request or override local observations. If this agent has no recent calls to an endpoint, a quorum of fresh reports
makes its breaker half-open. The local result then stands until peers report again. Reports are ignored while the agent may be partitioned.
"""

from typing import Final

from agent.proxy.routing.endpoint import Endpoint

QUORUM: Final = 3
"""Required total report weight; a new report weighs 1. Small clusters need half of the peers, but at least two."""
QUORUM_MIN: Final = 2
HALF_LIFE_S: Final = 20.0
"""Half-life of a report's weight, so that a recovered endpoint is not suspected for long."""
REPORT_MIN: Final = 0.05
CAUTIOUS_SHARE_MAX: Final = 0.5
"""Maximum fraction of a service's endpoints that reports can make half-open, so that some always remain available."""
ENDPOINTS_MAX: Final = 10_000
PEERS_MAX: Final = 64
"""Maximum reports kept per endpoint."""


class Advice:
    """Peers' breaker reports by endpoint address. The driver feeds it from gossip and calls `apply` for each service."""

    def __init__(self) -> None:
        self._reports: dict[str, dict[str, float]] = {}
        self._settled_at: dict[str, float] = {}
        self._live = 0
        self._known = 0
        self.given = 0
        """How often reports made a breaker half-open."""

    # -- inputs

    def members(self, live: int, failed: int) -> None:
        """Set the numbers of live and recently failed peers. Peers that left do not count."""
        self._live = live
        self._known = live + failed

    def report(self, peer: str, address: str, opened: bool, now: float) -> None:
        """Record the state of a peer's breaker for an endpoint. Repeating a report does not refresh it."""
        reports = self._reports.get(address)
        if not opened:
            if reports is not None:
                reports.pop(peer, None)
                if not reports:
                    del self._reports[address]
            return
        if reports is None:
            if len(self._reports) >= ENDPOINTS_MAX:
                return
            reports = {}
            self._reports[address] = reports
        if peer not in reports and len(reports) < PEERS_MAX:
            reports[peer] = now

    def forget(self, peer: str) -> None:
        """Discard a departed peer's reports."""
        for address in list(self._reports):
            reports = self._reports[address]
            reports.pop(peer, None)
            if not reports:
                del self._reports[address]

    # -- decisions

    @property
    def cut_off(self) -> bool:
        """Whether this agent may be partitioned, because no peer is live or more than half have failed."""
        return self._live == 0 or self._live * 2 < self._known

    def quorum(self) -> float:
        return float(max(QUORUM_MIN, min(QUORUM, (self._live + 1) // 2)))

    def weight(self, address: str, now: float) -> float:
        """Return the decayed total of an endpoint's reports, excluding those older than the last local verdict."""
        reports = self._reports.get(address)
        if reports is None:
            return 0.0
        since = self._settled_at.get(address, float("-inf"))
        total = 0.0
        for peer in list(reports):
            at = reports[peer]
            worth = 2.0 ** (-max(now - at, 0.0) / HALF_LIFE_S)
            if worth < REPORT_MIN:
                del reports[peer]
            elif at > since:
                total += worth
        return total

    def suspects(self, address: str, now: float) -> bool:
        """Whether a quorum of peers has it open."""
        # Allow for decay, so that two reports a moment apart still reach a quorum of two.
        return not self.cut_off and self.weight(address, now) >= self.quorum() - 0.5

    def apply(self, endpoints: list[Endpoint], now: float) -> list[Endpoint]:
        """Make suspected endpoints without local observations half-open, and return them."""
        if self.cut_off or not self._reports:
            return []
        room = int(len(endpoints) * CAUTIOUS_SHARE_MAX)
        for endpoint in endpoints:
            if endpoint.breaker.state != 0:
                room -= 1
        found: list[Endpoint] = []
        for endpoint in endpoints:
            if room <= len(found):
                break
            if self.suspects(endpoint.address, now) and endpoint.half_open_on_reports(now):
                self._settled_at[endpoint.address] = now
                self.given += 1
                found.append(endpoint)
        self._trim(now)
        return found

    def _trim(self, now: float) -> None:
        """Drop local verdicts that are older than any live report."""
        oldest = now - 10.0 * HALF_LIFE_S
        for address in [address for address, at in self._settled_at.items() if at < oldest]:
            del self._settled_at[address]


FRESH_S: Final = 10.0
"""Older load reports are ignored. Members in use are probed before then (`agent.proxy.mesh.service`)."""
CPU_BUSY: Final = 0.8
"""CPU utilization above which an endpoint's cost rises linearly, doubling at its CPU limit."""
ADDED_MAX: Final = 3.0
"""Maximum load that a report can add to an endpoint, in outstanding requests."""


class RemoteLoads:
    """Merges endpoints' self-reported load into `Endpoint.idle_load`, the only value that the data path reads.

    Endpoints above the service's mean are penalized, but idle ones get no bonus: all agents see the same reports and would herd.
    """

    def __init__(self) -> None:
        self._by_address: dict[str, tuple[float, float, float]] = {}

    def report(self, address: str, in_flight: float, cpu: float, now: float) -> None:
        """Record an endpoint's load at time `now`, unless a newer report is stored."""
        before = self._by_address.get(address)
        if (before is not None and before[0] <= now) or (before is None and len(self._by_address) < ENDPOINTS_MAX):
            self._by_address[address] = (now, max(in_flight, 0.0), max(cpu, 0.0))

    def reported_at(self, address: str) -> float:
        """Return the time of the last load report, or negative infinity."""
        report = self._by_address.get(address)
        return report[0] if report is not None else float("-inf")

    def refresh(self, endpoints: list[Endpoint], now: float) -> None:
        """Recompute `idle_load` for a service's endpoints. Call this about once a second and after reports."""
        fresh: list[tuple[Endpoint, float, float]] = []
        total = 0.0
        for endpoint in endpoints:
            report = self._by_address.get(endpoint.address)
            if report is None or now - report[0] > FRESH_S:
                endpoint.idle_load = 1.0
            else:
                fresh.append((endpoint, report[1], report[2]))
                total += report[1]
        for endpoint, in_flight, cpu in fresh:
            mean = total / len(fresh)
            above = max(in_flight - mean, 0.0) / (mean + 1.0)
            busy = max(cpu - CPU_BUSY, 0.0) / (1.0 - CPU_BUSY)
            endpoint.idle_load = 1.0 + min(above + busy, ADDED_MAX)
