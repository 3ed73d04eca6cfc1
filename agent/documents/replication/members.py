"""Tells data agents from the cluster's other members by their certificates, for `access.members`.

Data agents trust each other. Any other peer is a *member*, whose messages a `MemberGuard` checks. A peer chooses its own name, so the
transport appends a member's SPIFFE ID to it. A member therefore never receives what is addressed to another workload, and its identity
stays with a request that passes through a relay.
"""

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol
from urllib.parse import quote

from agent.runtime.peers.link import Link
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import TLS_HANDSHAKE, PeerError

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

OnResponse = Callable[[bytes], None]
"""Completes the audit record of a read. It takes the JSON response, which is empty after a failure."""
_SCHEME: Final = "spiffe://"
_MARK: Final = f" as {_SCHEME}"


def is_member(peer: str) -> bool:
    return _MARK in peer


def member_identity(peer: str) -> str:
    """The SPIFFE ID in a member's name, or in its route through a relay. Empty for any other peer."""
    _, mark, rest = peer.partition(_MARK)
    return _SCHEME + rest.partition(" ")[0] if mark else ""


class MemberGuard(Protocol):
    """Decides what members may do, and records it. The `access` feature provides it."""

    is_strict: bool
    """Otherwise a member is refused only what would make it a data agent, and a peer without a certificate is trusted."""
    expects_certificate: bool
    """False on a client without `identity`."""
    on_grants_changed: Callable[[], None]

    def certificate(self) -> MutualTls | None:
        """This workload's, once it has one."""

    def is_data_agent(self, identity: str) -> bool: ...

    def is_unlisted_store(self) -> bool:
        """Whether this agent has a store, but not the identity of a data agent."""

    def check(self, peer: str, operation: str, query: Any) -> OnResponse | None:
        """Raises ApiError (403) unless the member may run the operation."""

    def may_read(self, peer: str, collection: str, name: str) -> bool: ...

    def record_refusal(self, peer: str, action: str, reason: str = ..., *, is_enforced: bool = True) -> None:
        """Record something that no grant allows."""


class MemberTransport(PeerTransport):
    """Authenticates peers by their certificates as well as the cluster's keys, and dials only data agents."""

    def guard_with(self, guard: MemberGuard) -> None:
        """Call before `start`."""
        self._guard = guard
        self._generation = 0
        self.needs_key_with_tls = True
        guard.on_grants_changed = self._disconnect_members

    def _certificate(self) -> MutualTls | None:
        return self.tls or self._guard.certificate()

    def dial_credentials(self, name: str) -> list[MutualTls | None]:
        certificate = self._certificate()
        if certificate is None:
            return [] if self._guard.is_strict or self._guard.expects_certificate else [None]
        if self._guard.is_strict or self.tls is not None:
            return [certificate]
        return [None] if self._guard.is_unlisted_store() else [certificate, None]

    def accept_credentials(self, accepted: socket.socket) -> MutualTls | None:
        with suppress(OSError):  # the next read reports it
            if accepted.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                return self._certificate()
        return self.tls

    def authorize(self, link: Link) -> None:
        if self._certificate() is None and self._guard.expects_certificate:  # the peer would otherwise stay connected without one
            raise PeerError("identity", "this agent has no certificate yet")
        if not link.identity:
            self._admit_without_certificate(link)
        elif not self._guard.is_data_agent(link.identity):
            self._admit_member(link)

    def _admit_without_certificate(self, link: Link) -> None:
        reason = "the peer presented no certificate: it needs access.members too"
        self._guard.record_refusal(quote(link.name), "connect", reason, is_enforced=self._guard.is_strict)
        if self._guard.is_strict:
            raise PeerError("identity", reason)

    def _admit_member(self, link: Link) -> None:
        name = f"{quote(link.name)}#{self._generation} as {link.identity}"
        if link.expected:
            self._guard.record_refusal(name, "serve documents", is_enforced=self._guard.is_strict)
            raise PeerError("identity", f"{link.identity} offers a store, but is not in access.members.data_agents")
        link.name = name

    def _disconnect_members(self) -> None:
        """They return under new names, so that each of their subscriptions is made and checked again."""
        self._generation += 1
        for name, link in list(self._incoming.items()):
            if is_member(name):
                link.close("the grants have changed")
