"""Forwards global commands through the local leader to the leader of the leading region.

Only the originator retries, and only when safe (`consensus.forwarder`). A relay forwards once and reports the outcome, which may be
unknown.
"""

import time
from typing import Final, Protocol

from agent.cluster.consensus.forwarder import Forwarder, RemoteJob
from agent.cluster.consensus.interfaces import Proposer
from agent.cluster.consensus.messages import CommandResult, ForwardedCommand
from agent.cluster.hierarchy import messages
from agent.cluster.hierarchy.stats import GlobalStats

RELAYS_MAX: Final = 10_000
RELAY_S: Final = 65.0
"""Whoever asked has given up by then."""


class GlobalRouting(Protocol):
    """How agents are reached. An address is an agent of this region, `@` and an agent of another, or `>` and a region."""

    def host(self) -> Proposer | None:
        """Who acts for the region here, if this agent does."""

    def leader_name(self) -> str:
        """The next address on the way to who leads globally; empty where none is known."""

    def send(self, address: str, message: messages.Message) -> bool:
        """Whether something leads there."""


class _Relay:
    __slots__ = ("since", "source", "ticket", "to")

    def __init__(self, source: str, ticket: int, to: str, since: float) -> None:
        self.source = source
        self.ticket = ticket
        self.to = to
        self.since = since


class _Bridge:
    """The forwarder's words as the global group's."""

    def __init__(self, ways: GlobalRouting) -> None:
        self.host = ways.host
        self.leader_name = ways.leader_name
        self._send = ways.send

    def say(self, name: str, message: object) -> bool:
        items = message.items  # type: ignore[attr-defined]
        if items and isinstance(items[0], ForwardedCommand):
            return self._send(name, messages.Commands(1, items))
        return self._send(name, messages.Outcomes(items))


class GlobalForwarder(Forwarder):
    """One agent's."""

    def __init__(self, ways: GlobalRouting, stats: GlobalStats) -> None:
        super().__init__(_Bridge(ways))
        self._to = ways
        self._stats = stats
        self._relays: dict[int, _Relay] = {}
        self._swept_at = 0.0

    def take(self, source: str, hops: int, items: tuple[ForwardedCommand, ...]) -> None:
        """An agent brings these."""
        host = self._to.host()
        now = time.monotonic()
        if host is not None and host.takes:
            self.served += len(items)
            for item in items:
                host.submit(RemoteJob(item, source, self._answer, now))
            return
        to = self._to.leader_name()
        reason = "not_leader" if not to or hops >= messages.HOPS_MAX else "busy" if len(self._relays) > RELAYS_MAX else ""
        if reason:
            for item in items:
                self._answer(source, CommandResult(item.ticket, reason))
            return
        passed = []
        for item in items:
            self._last_ticket += 1
            self._relays[self._last_ticket] = _Relay(source, item.ticket, to, now)
            passed.append(ForwardedCommand(self._last_ticket, item.session, item.request, item.acked, item.command))
        self._stats.relayed += len(items)
        if not self._to.send(to, messages.Commands(hops + 1, tuple(passed))):
            for ask in passed:
                self._relayed(ask.ticket, "not_leader", b"")

    def take_outcomes(self, items: tuple[CommandResult, ...]) -> None:
        for told in items:
            if told.ticket in self._relays:
                self._relayed(told.ticket, told.reason, told.outcome)
            else:
                super().take_outcomes((told,))

    def _relayed(self, ticket: int, reason: str, outcome: bytes) -> None:
        relay = self._relays.pop(ticket, None)
        if relay is not None:
            self._answer(relay.source, CommandResult(relay.ticket, reason, outcome))

    def lost(self, name: str) -> None:
        for ticket in [ticket for ticket, relay in self._relays.items() if relay.to == name]:
            self._relayed(ticket, "unknown", b"")
        super().lost(name)

    def leader_changed(self) -> None:
        """What is on another way than the one that leads to who leads now: nobody knows what comes of it."""
        now = time.monotonic()
        to = self._to.leader_name()
        for ticket in [ticket for ticket, relay in self._relays.items() if relay.to != to]:
            self._relayed(ticket, "unknown", b"")
        if now - self._swept_at > 1.0:
            self._swept_at = now
            self._relays = {ticket: relay for ticket, relay in self._relays.items() if now - relay.since < RELAY_S}
        super().leader_changed()
