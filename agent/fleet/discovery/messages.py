"""The discovery stream: JSON messages on a WebSocket. Receivers ignore unknown fields."""

from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct

from agent.core.identity.config import PodCallers
from agent.proxy.routing.config import ShardRouting

PATH: Final = "/v1/discovery"
CALLERS_PATH: Final = "/v1/callers"
"""Takes the `CallerReport` of an agent that is stopping."""
SUBSCRIPTIONS_MAX: Final = 4096
"""Per agent."""
HOST_LENGTH_MAX: Final = 254
POD: Final = "/"
"""With a pod's name and port 0, the destination that resolves to the pod's `Membership`s."""


class Subscription(Struct, omit_defaults=True):
    """Agent to server."""

    host: Annotated[str, Meta(max_length=HOST_LENGTH_MAX)]
    port: Annotated[int, Meta(ge=0, le=65535)]
    cancel: bool = False


class Backend(Struct, frozen=True, omit_defaults=True):
    host: str
    port: int
    zone: str = ""
    identity: str = ""
    """The SPIFFE path to expect, if the backend accepts mTLS."""


class DeclaredShards(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The shard annotations of the Service `service` (NAME.NAMESPACE)."""

    service: str
    port: int
    set: str
    key: tuple[str, ...]
    mode: Literal["affinity", "slices", "exclusive"] | None = None
    canary: str = ""
    """Set for the pods of a canary, to its Service. They get slices only through a rollout."""

    @property
    def called_as(self) -> str:
        return f"{self.canary or self.service}:{self.port}"

    def routing(self) -> ShardRouting:
        return ShardRouting(set=self.set, key=self.key, mode=self.mode)


class Declaration(Struct, frozen=True, kw_only=True):
    """A Service's annotations for the coordinator, as written. Each is empty if absent, and None while it has a mistake."""

    revision: int = 0
    """Grows with each change of the Service."""
    port: int = 0
    """The port that a rollout shifts."""
    scaling: str | None = ""
    canary: str | None = ""
    canary_policy: str = ""
    other_ports: dict[int, int] = {}
    """The Service's further ports that a rollout shifts, each with the canary's."""


class Membership(Struct, frozen=True, kw_only=True):
    """A Service that selects the pod."""

    service: str
    """NAME.NAMESPACE."""
    shards: DeclaredShards | None = None
    are_shards_unknown: bool = False
    """The shard annotations have a mistake, and the server has not seen them without."""
    declaration: Declaration = Declaration()


class ServiceInfo(Struct):
    """One port of a Kubernetes Service."""

    config: dict[str, Any]
    """A fragment of an entry under `services:`."""
    endpoints: list[Backend]
    """If empty, requests go to `cluster_ip`."""
    cluster_ip: Backend | None = None
    shards: DeclaredShards | None = None
    newer_config: dict[str, Any] = {}
    """Replaces keys of `config`, with values that an agent of 0.9 cannot read."""


class Hello(Struct, tag="hello"):
    """The server's first message."""

    zone: str = ""
    reconnect_s: float = 0.0
    """The period over which this server's agents should spread their attempts to reconnect."""


class CallersUpdate(Struct, tag="callers"):
    """The caller lists of the agent's own pod, at first and after each change. Sent only to an agent that names its pod."""

    callers: PodCallers


class Resolution(Struct, tag="resolution", omit_defaults=True):
    """Everything about one destination. The server sends it on subscription and after each change."""

    host: str
    port: int
    service: str = ""
    """A key of `services`, or empty to pass traffic through."""
    identity: str = ""
    """The SPIFFE path to expect when dialing the destination itself."""
    services: dict[str, ServiceInfo] = {}
    """The service and the backends of its routes."""
    stale: bool = False
    """The server has lost the API server, so pods may exist that it does not know."""
    memberships: tuple[Membership, ...] = ()
