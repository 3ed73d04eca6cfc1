"""The Kubernetes probes that the injector declares to an agent, as JSON in `pilotfish agent --probes`."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

TCP_PATH: Final = "/.pilotfish/tcp"
GRPC_PATH: Final = "/.pilotfish/grpc/"
"""Followed by the percent-encoded service name."""
HTTPS_PATH: Final = "/.pilotfish/https"
"""Followed by the original path."""
PORT_PATH: Final = "/.pilotfish/port/"
"""Followed by the application's port and any of the other paths."""
METRICS_PATH: Final = "/.pilotfish/metrics"
HOOK_HEADER: Final = "X-Pilotfish-Hook"
"""Marks a lifecycle hook, and holds a random token."""
Port = Annotated[int, Meta(ge=0, le=65_535)]


class Probe(Struct, frozen=True):
    """The GET request that the kubelet sends. `path` includes the query."""

    path: Annotated[str, Meta(pattern="^/")]
    headers: tuple[tuple[str, str], ...] = ()
    timeout_s: int = 1


class ProbeConfig(Struct, frozen=True, omit_defaults=True):
    """Where to listen, and which probes to run against the application's port."""

    hosts: Annotated[tuple[str, ...], Meta(min_length=1)]
    port: Port
    application_port: Port
    probes: tuple[Probe, ...]
    metrics: str = ""
    """``PORT/PATH`` of the application's metrics."""

    def argument(self) -> str:
        """JSON with `$` escaped, because Kubernetes expands `$(NAME)` in commands."""
        return msgspec.json.encode(self).decode().replace("$", "\\u0024")


def probe_config(argument: str) -> ProbeConfig:
    """Parse the command-line argument. Raises ValueError."""
    try:
        return msgspec.json.decode(argument, type=ProbeConfig)
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None
