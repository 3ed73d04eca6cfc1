"""The base class and context for coordinator components such as shards, scaling and rollouts."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

from agent.core.models.lifecycle import Lifecycle
from agent.fleet.control.core.components import ConsensusReport
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.audit import Audit
from agent.fleet.coordinator.canaries import CanaryPlacement
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.store.interfaces import Store, Term, TermOver
from agent.fleet.coordinator.workloads.pods import PodDirectory
from agent.runtime.log import Logger


@dataclass(frozen=True, slots=True)
class Context:
    """Dependencies shared by all parts. `identity` is this replica's name, `now` monotonic seconds and `wall` Unix time."""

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
    checks: dict[str, Callable[[], Finding | None]] = field(default_factory=dict)
    """Health checks that parts add for the console, by component. A check returns None while its component is off."""
    problem_sources: dict[str, Callable[[], Awaitable[list[str]]]] = field(default_factory=dict)
    """Problems outside those components, by subject. Each degrades the fleet's health."""
    pods: PodDirectory = field(default_factory=PodDirectory)
    canaries: CanaryPlacement = field(default_factory=CanaryPlacement)
    own_groups: Callable[[], list[ConsensusReport]] = list
    """The consensus groups in which this replica votes. No agent reports one whose voters are all coordinators."""


class Part:
    """A coordinator component. It is created on every replica, and `lead` runs only on the leader.

    Its handlers are declared with `agent.runtime.routes.Route`. They report errors with `agent.runtime.api.errors.ApiError`, and get the
    caller from `agent.fleet.coordinator.access_control.caller(request)`.
    """

    name = ""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.term: Term | None = None
        """Set by `lead` once it has loaded the stored state."""
        self.handlers: object = self
        """The object whose methods declare the part's routes, which are the same on every replica."""

    def fence(self) -> Term:
        """Return the term that fences writes, or raise TermOver.

        Handlers call this after their last `await`, so a request that began on the leader changes nothing after leadership moves.
        """
        if self.term is None:
            raise TermOver("this replica is not the leader, or is still taking over")
        return self.term

    async def lead(self, term: Term) -> None:
        """Run the leader's work.

        Cancelled when leadership ends, and restarted after a pause if it raises or returns. Every write must pass `term`, so that the store
        rejects a paused former leader.
        """

    async def serve(self) -> None:
        """Run background work on every replica. Cancelled at shutdown, and restarted if it raises."""

    def stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        """Return samples as (name without `pilotfish_`, labels, value). Each must be declared in `FeatureSpec.metrics`."""
        return ()
