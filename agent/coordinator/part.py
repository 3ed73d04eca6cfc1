"""The base class and context for coordinator components such as shards, scaling and rollouts."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Literal

from aiohttp import web

from agent.coordinator.access_control import Role
from agent.coordinator.audit import Audit
from agent.coordinator.config import CoordinatorConfig
from agent.coordinator.fleet import Fleet
from agent.coordinator.store.interfaces import Store, Term, TermOver
from agent.core.models.lifecycle import Lifecycle
from agent.core.schema import Schema
from agent.runtime.log import Logger

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@dataclass(frozen=True, slots=True)
class Route:
    """An endpoint. `path`: as aiohttp writes it (`/v1/shards/{service}`). `role`: the least that its caller must have; admin may what
    operator may, operator what viewer may, agent stands aside. `operation`: of the OpenAPI document (`agent.core.schema.operation`).
    `anywhere`: any replica answers, as all that it needs is in the store; otherwise the leader does, to whom the others pass the request
    on.

    A handler raises `agent.runtime.api.errors.ApiError` for what is wrong; `agent.coordinator.access_control.caller(request)` is
    who asks."""

    method: Literal["GET", "POST", "PUT", "DELETE"]
    path: str
    role: Role
    handler: Handler
    operation: dict[str, Any]
    anywhere: bool = False


@dataclass(frozen=True, slots=True)
class Context:
    """What every part is given. `identity`: this replica's name. `now`: monotonic seconds; `wall`: Unix time."""

    fleet: Fleet
    store: Store
    audit: Audit
    log: Logger
    config: CoordinatorConfig
    identity: str
    now: Callable[[], float]
    wall: Callable[[], float]
    models: dict[str, Lifecycle] = field(default_factory=dict)
    """Learned models by name. `ModelsPart` trains and publishes every model that a part adds here."""


class Part:
    """Made on every replica with a `Context`; leads on one."""

    name = ""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.term: Term | None = None
        """Set by `lead`, while it has read what there is."""

    def fence(self) -> Term:
        """The term to write under. A request's handler asks for it after the last thing that it waits for: what began while this replica
        led must change nothing once another does. Raises TermOver."""
        if self.term is None:
            raise TermOver("this replica is not the leader, or is still taking over")
        return self.term

    async def lead(self, term: Term) -> None:
        """Decide, while this replica leads: cancelled when it does not any more, begun anew (after a pause) when it raises or returns.
        Everything that it writes goes under `term`, so that what a paused old leader still writes is refused."""

    async def serve(self) -> None:
        """What every replica does, whether it leads or not, from its start to its end: cancelled then, begun anew when it raises."""

    def routes(self) -> Iterable[Route]:
        """Its endpoints, the same on every replica."""
        return ()

    def stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        """For metrics: name without `pilotfish_`, labels, value; each is in `FeatureSpec.metrics`."""
        return ()

    def components(self) -> dict[str, Schema]:
        """The schemas that its operations name."""
        return {}
