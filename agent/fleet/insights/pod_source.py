"""The usage and limits of the agent's pod, which the coordinator reads from Kubernetes."""

import asyncio
from time import monotonic
from typing import Final

import msgspec

from agent.fleet.coordinator.failure.pod_usage import PodUsage
from agent.runtime.cgroup import Cgroup, read_cgroup

STALE_S: Final = 60.0
"""The last values stand in for this long, so that the signals keep their history through a change of coordinator."""
SILENT: Final = "no coordinator sends the pod's usage; enable the chart's coordinator, or set insights.metrics_url and memory_limit"


def _read_own_cgroup() -> dict[str, float]:
    cgroup = Cgroup.of()
    return read_cgroup(cgroup) | {"cpu_seconds": cgroup.cpu_used_s()}


class PodSource:
    def __init__(self, is_expected: bool) -> None:
        """`is_expected`: the application has no other source, so the coordinator's silence is a problem."""
        self._is_expected = is_expected
        self._usage = PodUsage()
        self._received_at = monotonic()
        self._restarts: int | None = None
        self._has_restarted = False

    def receive(self, arguments: dict[str, str]) -> None:
        self._usage = msgspec.json.decode(arguments["usage"], type=PodUsage)
        self._received_at = monotonic()
        self._has_restarted |= self._restarts not in (None, self._usage.restarts)
        self._restarts = self._usage.restarts

    def take_restart(self) -> bool:
        """Whether a container of the application has restarted since the last call."""
        has_restarted, self._has_restarted = self._has_restarted, False
        return has_restarted

    async def read(self) -> dict[str, float]:
        """Raises LookupError."""
        if self._usage.single_container:
            return await asyncio.to_thread(_read_own_cgroup)
        is_stale = monotonic() - self._received_at > STALE_S
        problem = SILENT if is_stale else self._usage.problem
        if problem and self._is_expected:
            raise LookupError(problem)
        return {} if is_stale else self._usage.values
