"""What a cell of the fault table is, and what running it yields."""

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from tests.harness.agent import AgentProcess
from tests.harness.documents.networks import PlainNetwork

KEYS = 4
"""A client that spreads its requests over owners goes round this many keys."""
Request = Callable[[float], None]
"""Makes one client's next request, with this timeout in seconds. Raises RequestError."""


class RequestError(Exception):
    """A request failed. The text is what the application saw."""


class Deployment(ExitStack):
    """Real processes, clients that record what they saw, and the checks of those records."""

    agents: dict[str, AgentProcess]

    def __init__(self, folder: Path, network: PlainNetwork) -> None:
        super().__init__()
        self.folder = folder
        self.network = network
        self.hold_clients: Callable[[], AbstractContextManager[Any]] = ExitStack
        """While this is entered, no request is in flight."""

    def start(self) -> None:
        raise NotImplementedError

    def clients(self) -> dict[str, Request]:
        """By name, which begins with that of the client's agent."""
        raise NotImplementedError

    request_with_defaults: Callable[[str], None] | None = None
    """For clients that ask the agent to wait: takes a client's name, and makes one request as the SDK does by default."""

    def verify(self) -> None:
        """Assert that no write was lost, repeated or invented. The clients have stopped, and the fault is repaired."""
        raise NotImplementedError


class Report(NamedTuple):
    """`status` and `doctor` on this agent must print text that matches `pattern`, and `alert` must fire."""

    agent: str
    pattern: str
    alert: str


@dataclass(frozen=True)
class Cell:
    dependency: str
    fault: str
    description: str
    deployment: type[Deployment]
    inject: Callable[[Any], AbstractContextManager[Any]]
    """Takes the deployment. The fault lasts until the context exits."""
    cut_off: str = ""
    """Matches the names of the clients that have no healthy alternative. All others must be served during the fault."""
    cause: str = ""
    """Must match those clients' errors."""
    frozen: tuple[str, ...] = ()
    """Agents that cannot give their clients any error."""
    report: Report | None = None
    hold_s: float = 10.0
    """The fault lasts at least this long, so that leases and caches expire."""
    strict_mtls: bool = False
    beside_release: bool = False
    """One owner runs the release in `COMPAT_RELEASE`."""

    @property
    def name(self) -> str:
        name = f"{self.dependency}-{self.inject.__name__}".lower().replace("_", "-")
        if self.beside_release:
            return f"{name}-beside-release"
        return f"{name}-strict-mtls" if self.strict_mtls else name


@dataclass
class Measurement:
    """Seconds, each for the client that fared worst."""

    disruption_s: float = 0.0
    """Failing, from the fault until after its repair, among the clients that have an alternative."""
    slowest_s: float = 0.0
    """The longest request of those clients that succeeded."""
    error_after_s: float | None = None
    """Until a request without an alternative fails."""
    recovery_s: float | None = None
    """From the repair until the clients without an alternative are served."""
    problems: list[str] = field(default_factory=list)
    errors: dict[str, str] = field(default_factory=dict)
    """Each client's time of disruption and its last error."""
