"""Holds requests for a service that is scaled to zero, until its first replica accepts them."""

import asyncio
from functools import partial
from typing import Final

import msgspec

from agent.fleet.control.client import ControlClient
from agent.fleet.control.core import topics
from agent.fleet.control.probes import any_passes
from agent.proxy.agent_state import AgentState
from agent.proxy.routing.cluster import Cluster
from agent.proxy.upstream.held_requests import HeldRequests
from agent.runtime.task_set import TaskSet

PROBE_INTERVAL_S: Final = 0.2
ELECTION_S: Final = 10.0
"""A coordinator that is silent for longer counts as down, and will start no replica."""
UNDECLARED_S: Final = 15.0
"""Requests wait this long after the coordinator has stopped expecting the service, which a new leader does briefly."""
RELEASED_AT_ONCE: Final = 32
"""Requests that continue per event-loop iteration."""


class WakingServices:
    def __init__(self, agent: AgentState, control: ControlClient) -> None:
        self._agent = agent
        self._control = control
        self._declared: dict[str, topics.Waking] = {}
        self._watched: set[str] = set()
        self.tasks = TaskSet()
        control.follow(topics.WAKING, self._apply)

    def _apply(self, document: bytes) -> None:
        before, self._declared = self._declared, msgspec.json.decode(document, type=dict[str, topics.Waking])
        waking = self._agent.path.waking
        for name in self._declared.keys() - before.keys():
            waking.setdefault(name, HeldRequests(self._declared[name].hold_s, partial(self._watch, name)))
        for name in waking.keys() - self._declared.keys() - self._watched:
            del waking[name]

    def _watch(self, name: str, cluster: Cluster) -> None:
        if name not in self._watched:
            self._watched.add(name)
            self.tasks.start(self._release_when_awake(name, cluster.name))

    async def _release_when_awake(self, name: str, service: str) -> None:
        waking = self._agent.path.waking
        held = waking[name]
        self._control.report_now()  # so that the coordinator sees the demand at once
        is_released = await self._is_served_otherwise(name, service)
        declared_at = self._agent.loop.time()
        while held.requests and not is_released:
            if name in self._declared:
                declared_at = self._agent.loop.time()
            is_futile = self._control.silent_s >= ELECTION_S or self._agent.loop.time() - declared_at > UNDECLARED_S
            is_released = is_futile or await self._is_awake(name, service)
            if not is_released:
                await asyncio.sleep(PROBE_INTERVAL_S)
        self._watched.discard(name)
        if is_released or name not in self._declared:
            del waking[name]
        while held.requests:
            for _ in range(min(RELEASED_AT_ONCE, len(held.requests))):
                if held.requests:  # one may have ended another
                    next(iter(held.requests.values()))()
            await asyncio.sleep(0)

    async def _is_served_otherwise(self, name: str, service: str) -> bool:
        """Whether an endpoint accepts connections although the scaled resource has no replica."""
        declared, cluster = self._declared.get(name), self._agent.path.clusters.get(service)
        return declared is not None and not declared.is_starting and cluster is not None and await any_passes(self._agent.path, cluster)

    async def _is_awake(self, name: str, service: str) -> bool:
        """A discovered Service accepts connections once a pod is ready. Any other endpoint may be a sidecar whose application starts."""
        agent = self._agent
        cluster = agent.path.clusters.get(service)
        if cluster is None:
            return True
        is_due = service in agent.discovered_services or name not in self._declared or not self._control.connected
        return is_due and await any_passes(agent.path, cluster)
