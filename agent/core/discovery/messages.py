"""The discovery stream: JSON messages on a WebSocket. Receivers ignore unknown fields."""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct

PATH: Final = "/v1/discovery"
VERSION: Final = 2
"""Of the route fields that an agent understands. The injector of 0.8 omits some for an agent that sends no version."""
SUBSCRIPTIONS_MAX: Final = 4096
"""Per agent."""
HOST_LENGTH_MAX: Final = 254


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


class ServiceInfo(Struct):
    """One port of a Kubernetes Service."""

    config: dict[str, Any]
    """A fragment of an entry under `services:`."""
    endpoints: list[Backend]
    """If empty, requests go to `cluster_ip`."""
    cluster_ip: Backend | None = None


class Hello(Struct, tag="hello"):
    """The server's first message."""

    zone: str = ""
    reconnect_s: float = 0.0
    """The period over which this server's agents should spread their attempts to reconnect."""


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
