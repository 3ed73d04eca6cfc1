"""Authenticates other gateways by workload certificate, by shared key, or by either while regions upgrade."""

import socket
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from agent.core.identity.policy import identity_matches
from agent.runtime.log import Logger
from agent.runtime.peers.link import Link
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import TLS_HANDSHAKE, Frame, PeerError

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls


class Credentials(NamedTuple):
    keys: Callable[[], tuple[bytes, ...]]
    tls: MutualTls | None
    workload: Callable[[], MutualTls | None]
    """The agent's current certificate."""
    has_own_keys: bool
    """Whether the keys are the gateways' alone. The cluster's, which every agent holds, never stand in for an identity."""


class GatewayTransport(PeerTransport):
    def __init__(self, region: str, receive: Callable[[str, list[Frame]], None], log: Logger, credentials: Credentials) -> None:
        super().__init__("pilotfish.network", region, receive, lambda peer: None, log, Random(), credentials.keys, credentials.tls)
        self.identities: dict[str, str] = {}
        """The expected SPIFFE IDs or paths, by region."""
        self._credentials = credentials
        self._had_certificate = False

    def identity_of(self, region: str) -> str:
        """The SPIFFE ID of a region's gateway, or empty unless every connection with it is authenticated by certificate."""
        found = [links[region].identity for links in (self._outgoing, self._incoming) if region in links]
        return found[0] if found and all(found) else ""

    def authorize(self, link: Link) -> None:
        expected = self.identities.get(link.name)
        if expected is None:
            if not link.key and (self.tls is None or link.tls is not self.tls):
                raise PeerError("identity", f"network.gateways names no identity for region {link.name!r}, so it needs a key")
        elif link.tls is not None:
            if not identity_matches(expected, link.identity, link.tls.trust_domain):
                raise PeerError("identity", f"the gateway of {link.name!r} is {link.identity}, expected {expected}")
        elif not (link.key and self._credentials.has_own_keys):
            raise PeerError("identity", f"the gateway of {link.name!r} has no certificate, expected {expected}")

    def dial_credentials(self, name: str) -> list[MutualTls | None]:
        if name not in self.identities:
            return [self.tls]
        workload = self._credentials.workload()
        return [*([workload] if workload is not None else []), *([None] if self._credentials.has_own_keys else [])]

    def accept_credentials(self, accepted: socket.socket) -> MutualTls | None:
        if self.identities:
            with suppress(OSError):  # the next read reports it
                if accepted.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                    return self._credentials.workload()
            return None
        return self.tls

    def on_open(self, link: Link) -> None:
        super().on_open(link)
        if link.identity:
            self._redial_if_keyed(link.name)

    def recheck(self) -> None:
        """Also applies changed identities, and moves to certificates once this gateway has one."""
        super().recheck()
        for link in [*self._outgoing.values(), *self._incoming.values()]:
            try:
                self.authorize(link)
            except PeerError as error:
                link.close(str(error))
        if not self._had_certificate and self._credentials.workload() is not None:
            self._had_certificate = True
            for region in self.identities:
                self._redial_if_keyed(region)

    def expect(self, identities: dict[str, str]) -> None:
        changed = identities.items() - self.identities.items()
        self.identities = identities
        for region, _ in changed:
            self._redial_if_keyed(region)

    def _redial_if_keyed(self, region: str) -> None:
        if (link := self._outgoing.get(region)) is not None and link.key:
            link.close("reconnecting with a certificate")
