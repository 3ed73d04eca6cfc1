"""Forwards global commands through the local leader to the leader of the leading region.

Only the originator retries, and only when safe (`consensus.forwarder`). A relay forwards once and reports the outcome, which may be
unknown.
"""

import time
from typing import Final, Protocol

from agent.consensus.forwarder import Forwarder, RemoteJob
from agent.consensus.hierarchy import messages
from agent.consensus.hierarchy.stats import GlobalStats
from agent.consensus.interfaces import Proposer
from agent.consensus.messages import CommandResult, ForwardedCommand

RELAYS_MAX: Final = 10_000
RELAY_S: Final = 65.0
"""Age at which relay state is dropped. The requester has timed out by then."""


class GlobalRouting(Protocol):
    """Routes messages to agents. An address is a local agent's name, `@` plus a remote agent, or `>` plus a region."""

    def host(self) -> Proposer | None:
        """Return the region's replica if this agent runs it."""

    def leader_name(self) -> str:
        """Return the next hop toward the global leader, or an empty string."""

    def send(self, address: str, message: messages.Message) -> bool:
        """Send a message. Return False if there is no route."""


class _Relay:
    __slots__ = ("since", "source", "ticket", "to")

    def __init__(self, source: str, ticket: int, to: str, since: float) -> None:
        self.source = source
        self.ticket = ticket
        self.to = to
        self.since = since


class _Bridge:
    """Converts the forwarder's messages to those of the global group."""

    def __init__(self, routing: GlobalRouting) -> None:
        self.host = routing.host
        self.leader_name = routing.leader_name
        self._send = routing.send

    def send_message(self, name: str, message: object) -> bool:
        items = message.items  # type: ignore[attr-defined]
        if items and isinstance(items[0], ForwardedCommand):
            return self._send(name, messages.Commands(1, items))
        return self._send(name, messages.Outcomes(items))


class GlobalForwarder(Forwarder):
    """A `Forwarder` that also relays other agents' commands."""

    def __init__(self, routing: GlobalRouting, stats: GlobalStats) -> None:
        super().__init__(_Bridge(routing))
        self._global_routing = routing
        self._stats = stats
        self._relays: dict[int, _Relay] = {}
        self._swept_at = 0.0

    def take(self, source: str, hops: int, items: tuple[ForwardedCommand, ...]) -> None:
        """Submit or relay commands from another agent."""
        host = self._global_routing.host()
        now = time.monotonic()
        if host is not None and host.takes:
            self.served += len(items)
            for item in items:
                host.submit(RemoteJob(item, source, self._answer, now))
            return
        to = self._global_routing.leader_name()
        reason = "not_leader" if not to or hops >= messages.HOPS_MAX else "busy" if len(self._relays) > RELAYS_MAX else ""
        if reason:
            for item in items:
                self._answer(source, CommandResult(item.ticket, reason))
            return
        relayed = []
        for item in items:
            self._last_ticket += 1
            self._relays[self._last_ticket] = _Relay(source, item.ticket, to, now)
            relayed.append(ForwardedCommand(self._last_ticket, item.session, item.request, item.acked, item.command))
        self._stats.relayed += len(items)
        if not self._global_routing.send(to, messages.Commands(hops + 1, tuple(relayed))):
            for command in relayed:
                self._finish_relay(command.ticket, "not_leader", b"")

    def take_outcomes(self, items: tuple[CommandResult, ...]) -> None:
        for result in items:
            if result.ticket in self._relays:
                self._finish_relay(result.ticket, result.reason, result.outcome)
            else:
                super().take_outcomes((result,))

    def _finish_relay(self, ticket: int, reason: str, outcome: bytes) -> None:
        relay = self._relays.pop(ticket, None)
        if relay is not None:
            self._answer(relay.source, CommandResult(relay.ticket, reason, outcome))

    def lost(self, name: str) -> None:
        for ticket in [ticket for ticket, relay in self._relays.items() if relay.to == name]:
            self._finish_relay(ticket, "unknown", b"")
        super().lost(name)

    def leader_changed(self) -> None:
        """Report an unknown outcome for commands relayed toward a former leader."""
        now = time.monotonic()
        to = self._global_routing.leader_name()
        for ticket in [ticket for ticket, relay in self._relays.items() if relay.to != to]:
            self._finish_relay(ticket, "unknown", b"")
        if now - self._swept_at > 1.0:
            self._swept_at = now
            self._relays = {ticket: relay for ticket, relay in self._relays.items() if now - relay.since < RELAY_S}
        super().leader_changed()
