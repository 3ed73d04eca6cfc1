"""Probes the load of members that receive requests but whose last report is stale.

Load gossip has a cluster-wide budget (`agent.cluster.gossip.damper`), so updates are rare in a large cluster. Probes are rate-limited
and go to the stalest member first. If a probe is not answered, the old report expires as usual.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from agent.cluster.gossip.facts import Load
from agent.proxy.routing.cluster import Cluster
from agent.runtime.task_set import TaskSet

OLD_S: Final = 5.0
"""Age at which a report triggers a probe. Half its lifetime (`advice.FRESH_S`), which leaves time for the response."""
PROBES_PER_S: Final = 8
"""About 2 kB/s, enough to keep 40 members fresh."""
IN_USE_S: Final = 10.0
"""Endpoints idle for this long are not probed."""
WAIT_S: Final = 1.0
AGAIN_S: Final = 2.0
"""Minimum interval between probes of one member, whether or not it responded."""


class LoadProbes:
    """`fetch_load` fetches a member's load, or raises LookupError or TimeoutError. `on_load(member, load, now)` receives each result."""

    def __init__(self, fetch_load: Callable[[str, float], Awaitable[Load]], on_load: Callable[[str, Load, float], None]) -> None:
        self._ask = fetch_load
        self._heard = on_load
        self._probed_at: dict[str, float] = {}
        self._requests: dict[str, tuple[int, float]] = {}
        """Address → (request count, time it last changed)."""
        self._tasks = TaskSet()
        self.sent = 0
        self.answered = 0

    def tick(self, clusters: Iterable[Cluster], members: Mapping[str, list[str]], reported_at: Callable[[str], float], now: float) -> None:
        """Call every second. `members` maps names to announced addresses; `reported_at` gives an address's last report time."""
        used = self._used(clusters, now)
        self._probed_at = {member: at for member, at in self._probed_at.items() if now - at < AGAIN_S}
        stale: list[tuple[float, str]] = []
        for member, addresses in members.items():
            if member in self._probed_at or not any(address in used for address in addresses):
                continue
            at = min(reported_at(address) for address in addresses)
            if now - at > OLD_S:
                stale.append((at, member))
        for _, member in sorted(stale)[:PROBES_PER_S]:
            self._probed_at[member] = now
            self.sent += 1
            self._tasks.start(self._probe(member, now))

    def stop(self) -> None:
        self._tasks.cancel()

    async def _probe(self, member: str, now: float) -> None:
        try:
            load = await self._ask(member, WAIT_S)
        except LookupError, TimeoutError, ValueError, RuntimeError:
            return  # its report expires
        self.answered += 1
        self._heard(member, load, now)

    def _used(self, clusters: Iterable[Cluster], now: float) -> set[str]:
        requests: dict[str, tuple[int, float]] = {}
        for cluster in clusters:
            for endpoint in cluster.endpoints:
                count, at = self._requests.get(endpoint.address, (0, float("-inf")))
                requests[endpoint.address] = (endpoint.requests, now) if endpoint.requests != count else (count, at)
        self._requests = requests
        return {address for address, (_, at) in requests.items() if now - at < IN_USE_S}
