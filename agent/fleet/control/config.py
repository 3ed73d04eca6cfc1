"""Settings under `control:`. An agent without them loads only this module."""

from typing import Final

from msgspec import Struct

from agent.core.host_port import host_of
from agent.core.security import StreamSecurity, on_loopback, security_problems
from agent.core.units import Duration

COORDINATORS_MAX: Final = 16


class ControlConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Connects this agent to a coordinator, to send reports and receive decisions. Changes require a restart, except to ``interval``."""

    coordinators: tuple[str, ...] = ()
    """``host:port`` of the coordinators' ``coordinator.agents.bind``, in any order. A subset is enough, because replicas redirect to the
    leader. If empty, they are discovered through ``cluster``."""
    service: str = ""
    """The local application's service name in scaling policies. Defaults to the first entry in ``announce``."""
    interval: Duration = 5.0
    """Reporting interval. The coordinator may lengthen it in a large fleet."""
    directory: str = ""
    """Directory that caches coordinator documents such as shard maps, so the agent can start during a coordinator outage. If empty, they
    are kept only in memory."""
    security: StreamSecurity = StreamSecurity()


def control_problems(config: ControlConfig, cluster: bool) -> list[tuple[str, str]]:
    """Return (path in the section, message) for each error. `cluster` is whether a `cluster:` section exists."""
    local = bool(config.coordinators) and all(on_loopback(host_of(text)) for text in config.coordinators)
    found = [
        (f"security.{path}".rstrip("."), message) for path, message in security_problems(config.security, may_be_plain=cluster or local)
    ]
    if not config.coordinators and not cluster:
        found.append(("coordinators", "found none, and there is no `cluster` to discover coordinators from"))
    if len(config.coordinators) > COORDINATORS_MAX:
        found.append(("coordinators", f"found {len(config.coordinators)}, expected at most {COORDINATORS_MAX}"))
    return found
