"""Settings of the API for applications."""

from typing import Annotated

from msgspec import Meta, Struct

from agent.core.units import Address, Duration, Positive, Size


class ApiConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The HTTP API for local applications, including replicated state and the object cache. Without `access`, keep it on loopback
    or a Unix socket."""

    listen: Address = "127.0.0.1:15030"
    """Listen address. Use ``unix:/path`` for a Unix socket."""
    hosts: tuple[str, ...] = ()
    """Allowed Host names, in addition to localhost and IP addresses. Others get 421, which prevents DNS rebinding."""
    reserved_prefixes: tuple[Annotated[str, Meta(pattern=r"^[ -~]+$")], ...] = ()
    """State key prefixes to reserve besides the built-in ones, such as another agent's custom ``coordinator.store.prefix``."""
    connections_max: Positive = 4_096
    """Maximum connections. Further connections get 503 and are closed."""
    body_bytes_max: Size = 2 * 1024 * 1024
    """Maximum request body size. Larger bodies get 413. The state machine also limits value sizes."""
    head_timeout: Duration = 10.0
    """Time from a request's first byte to the end of its body (408). A chat completion gets this time again for each 128 KiB."""
    timeout: Duration = 5.0
    """Default request timeout. A request may set its own ``timeout``, up to 60 s."""
    watches_max: Positive = 4_096
    """Maximum watches and observers per agent."""
    watch_stall: Duration = 30.0
    """A watcher that reads nothing for this long is disconnected."""
    heartbeat: Duration = 15.0
    """Heartbeat interval on idle watches."""
