"""The state of the running agent that the services around the proxy use. `agent.framework.context.AgentContext` provides it."""

import asyncio
from collections.abc import Mapping
from typing import NamedTuple, Protocol

from agent.proxy.datapath import DataPath
from agent.proxy.listener_context import ListenerContext
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import RouteTable
from agent.proxy.upstream.sources import Sources
from agent.runtime.log import Logger


class LoadReport(NamedTuple):
    """The body of `POST /load`. A value is None if the application omitted it."""

    ai: float | None
    in_flight: int | None
    queue: int | None
    metrics: dict[str, float]
    ttl_s: float


class AgentState(Protocol):
    """Reloads replace some of these values, so read them at each use."""

    agent_id: str
    loop: asyncio.AbstractEventLoop
    loop_lag_s: float
    log: Logger
    path: DataPath
    listener_contexts: list[ListenerContext]
    addresses: dict[str, list[str]]
    application: Cluster | None
    sources: dict[str, Sources]
    discovered_services: dict[str, Service]
    draining: bool

    def random(self) -> float: ...
    def ready(self) -> tuple[bool, str]: ...
    def route_table(self, services: Mapping[str, Service]) -> RouteTable: ...
