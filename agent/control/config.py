"""Settings under `control:`. An agent without them loads only this module."""

from typing import Final

from msgspec import Struct

from agent.core.security import StreamSecurity, on_loopback, security_problems
from agent.core.units import Duration

COORDINATORS_MAX: Final = 16


class ControlConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Makes this agent report to a coordinator, and take from it what it decides. Changing anything but `interval` needs a restart."""

    coordinators: tuple[str, ...] = ()
    """`host:port` of coordinators' `coordinator.agents.bind`, in any order: some are enough, they know who leads. Empty: those that the
    `cluster` tells of."""
    service: str = ""
    """The service that the application beside this agent is a replica of, as scaling policies name it; where empty, the first that it
    announces (`announce`)."""
    interval: Duration = 5.0
    """What changed is reported so often; less often where the coordinator of a large fleet asks for it."""
    directory: str = ""
    """A folder in which the latest documents are kept (shard maps, for one), so that an agent that starts while no coordinator is there has
    them. Empty: in memory alone."""
    security: StreamSecurity = StreamSecurity()


def control_problems(config: ControlConfig, cluster: bool) -> list[tuple[str, str]]:
    """(path in the section, what was found and expected). cluster: whether there is a `cluster:`."""
    local = bool(config.coordinators) and all(on_loopback(text.rpartition(":")[0].strip("[]")) for text in config.coordinators)
    found = [(f"security.{path}".rstrip("."), message) for path, message in security_problems(config.security, cluster or local)]
    if not config.coordinators and not cluster:
        found.append(("coordinators", "found none, and there is no `cluster` to discover coordinators from"))
    if len(config.coordinators) > COORDINATORS_MAX:
        found.append(("coordinators", f"found {len(config.coordinators)}, expected at most {COORDINATORS_MAX}"))
    return found
