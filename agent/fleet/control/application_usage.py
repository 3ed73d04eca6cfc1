"""Replaces the agent's own CPU and memory use in the replica report with the application's."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

from agent.core.pod_environment import CAPACITY_VARIABLE
from agent.runtime.cgroup import Cgroup
from agent.runtime.resource_usage import ResourceUsage

SEARCH_S: Final = 15.0
"""How often to look for the application's cgroup, which changes when its container restarts."""


class ApplicationUsage:
    """In an injected pod the application is invisible, so the report carries its capacity, and the coordinator asks Kubernetes for its use.
    Elsewhere this reads the cgroup of the application's process. If that is invisible, the agent's use of its own limits is left out."""

    def __init__(self, command: str, ports: set[int], environ: Mapping[str, str]) -> None:
        self._capacity: dict[str, float] = {}
        with suppress(msgspec.DecodeError):
            self._capacity = msgspec.json.decode(environ.get(CAPACITY_VARIABLE, ""), type=dict[str, float])
        self._command = command
        self._ports = ports
        self._usage: ResourceUsage | None = None
        self._unmeasured: list[str] = []

    async def run(self) -> None:
        if self._capacity or not (self._command or self._ports):
            return
        import psutil

        from agent.fleet.application_process import ProcessProbe

        probe, own = ProcessProbe(self._command, self._ports), Cgroup.of()
        followed = own
        while True:
            try:
                found, self._unmeasured = await asyncio.to_thread(probe.cgroup), []
            except LookupError, psutil.Error:
                found, self._unmeasured = own, ResourceUsage(own).limited()
            if found.folders != followed.folders:
                followed, self._usage = found, None if found.folders == own.folders else ResourceUsage(found)
            await asyncio.sleep(SEARCH_S)

    def correct(self, metrics: dict[str, float], reported: Mapping[str, float]) -> None:
        """`reported`: what the application sent itself, which wins."""
        if self._capacity:
            metrics.update({f"{name}_capacity": self._capacity.get(name, 0.0) for name in ("cpu", "memory") if name not in reported})
        elif self._unmeasured:
            for name in set(self._unmeasured) - set(reported):
                del metrics[name]
        elif self._usage is not None:
            metrics.update(
                {name: round(value, 2) for name, value in zip(("cpu", "memory"), self._usage.read(), strict=True) if name not in reported}
            )
