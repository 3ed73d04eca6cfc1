"""The member list, member states and probe order."""

from collections.abc import Callable, Iterable
from ipaddress import IPv6Address
from math import log, log10

from msgspec import structs

from agent.cluster.swim.config import SwimConfig
from agent.cluster.swim.messages import ALIVE, DEAD, SUSPECT, NodeState
from agent.core.host_port import Place


def suspicion_min_s(config: SwimConfig, count: int) -> float:
    """Return the minimum suspicion timeout for `count` live members."""
    return config.suspicion_mult * max(1.0, log10(max(1, count))) * config.probe_interval_s


def suspicion_timeout_s(confirmations: int, needed: int, min_s: float, max_s: float) -> float:
    """max - (max - min) · log(C + 1) / log(K + 1), not below min; min when no confirmations can be expected (K = 0)."""
    if needed < 1:
        return min_s
    fraction = log(confirmations + 1.0) / log(needed + 1.0)
    return max(min_s, max_s - fraction * (max_s - min_s))


class Suspicion:
    """The suspicion timeout, which shrinks with each independent confirmation (Lifeguard, LHA-Suspicion).

    The local timer for one suspect.
    """

    __slots__ = ("_least_s", "_most_s", "_needed", "_sources", "deadline", "started_at")

    def __init__(self, config: SwimConfig, now: float, count: int, source: str) -> None:
        # Neither the suspect nor the first accuser can confirm.
        needed = max(0, int(config.suspicion_mult) - 2)
        self._needed = needed if count - 2 >= needed else 0
        self._least_s = suspicion_min_s(config, count)
        self._most_s = self._least_s * config.suspicion_max_mult
        self._sources = [source]
        self.started_at = now
        self.deadline = now + suspicion_timeout_s(0, self._needed, self._least_s, self._most_s)

    @property
    def confirmations(self) -> int:
        return len(self._sources) - 1

    def confirm(self, source: str) -> bool:
        """Record another member's suspicion. Return True if it is new and should be gossiped."""
        if self.confirmations >= self._needed or source in self._sources:
            return False
        self._sources.append(source)
        self.deadline = self.started_at + suspicion_timeout_s(self.confirmations, self._needed, self._least_s, self._most_s)
        return True


def place_of(address: bytes, port: int) -> Place:
    """Convert a packed address (4 or 16 bytes) and port to (host, port)."""
    if len(address) == 4:
        return (f"{address[0]}.{address[1]}.{address[2]}.{address[3]}", port)
    return (str(IPv6Address(address)), port)


class Member:
    """The local record of a member. `node` is its gossiped state, which is replaced on every change."""

    __slots__ = ("changed_at", "live_index", "node", "place", "recent_index", "rtt_s", "suspicion")

    def __init__(self, node: NodeState, now: float) -> None:
        self.node = node
        self.place = place_of(node.address, node.port)
        self.changed_at = now
        self.suspicion: Suspicion | None = None
        self.rtt_s = 0.0
        """Smoothed round-trip time of direct pings, or 0 before the first sample."""
        self.live_index = -1
        """Index in `live` or `dead`, or -1 if in neither."""
        self.recent_index = -1


class Members:
    def __init__(self, own: Member, uniform: Callable[[], float]) -> None:
        self.own = own
        self.by_name: dict[str, Member] = {own.node.name: own}
        self.live: list[Member] = []
        """Alive or suspect peers. Those before `_cursor` have been probed in this round."""
        self.dead: list[Member] = []
        """Failed members, which are pinged occasionally in case they were only partitioned."""
        self.recent: list[Member] = []
        """Recently dead or departed members, which still receive gossip."""
        self._cursor = 0
        self._uniform = uniform
        self.revision = 0
        """Incremented on every change, which invalidates the cached view."""
        self._view: tuple[NodeState, ...] = ()
        self._view_revision = -1

    @property
    def count(self) -> int:
        """Number of live members (n), including this one."""
        return len(self.live) + 1

    def view(self) -> tuple[NodeState, ...]:
        """Return all known members in discovery order. The result is cached until the next change."""
        if self._view_revision != self.revision:
            self._view = tuple([member.node for member in self.by_name.values()])
            self._view_revision = self.revision
        return self._view

    def add(self, node: NodeState, now: float) -> Member:
        """Add a previously unknown member in any state."""
        assert node.name not in self.by_name
        member = Member(node, now)
        self.by_name[node.name] = member
        self._add_to_list(member)
        self.revision += 1
        return member

    def load(self, nodes: Iterable[NodeState], now: float) -> None:
        """Add members from a snapshot, skipping those already known."""
        for node in nodes:
            if node.name not in self.by_name:
                self.add(node, now)

    def change(self, member: Member, node: NodeState, now: float) -> None:
        """Replace the member's state with `node`."""
        before = member.node
        if node.address != before.address or node.port != before.port:
            member.place = place_of(node.address, node.port)
        if node.state != before.state:
            member.changed_at = now
        moves = member is not self.own and node.state != before.state and max(node.state, before.state) >= DEAD
        if moves:
            self._remove_from_list(member)
        member.node = node
        if moves:
            self._add_to_list(member)
            if node.state <= SUSPECT:
                self.drop_recent(member)
            elif before.state <= SUSPECT and member.recent_index < 0:
                member.recent_index = len(self.recent)
                self.recent.append(member)
        self.revision += 1

    def set_state(self, member: Member, state: int, incarnation: int, now: float) -> None:
        self.change(member, structs.replace(member.node, state=state, incarnation=incarnation), now)

    def reap(self, member: Member) -> None:
        """Remove a dead or departed member."""
        assert member.node.state >= DEAD and member is not self.own
        self._remove_from_list(member)
        self.drop_recent(member)
        del self.by_name[member.node.name]
        self.revision += 1

    def drop_recent(self, member: Member) -> None:
        """Remove the member from the recently dead, which receive gossip."""
        index = member.recent_index
        if index < 0:
            return
        last = self.recent.pop()
        if last is not member:
            self.recent[index] = last
            last.recent_index = index
        member.recent_index = -1

    def next_target(self) -> Member | None:
        """Return the next member to probe. Each round visits every member once, using an incremental shuffle."""
        live = self.live
        count = len(live)
        if not count:
            return None
        if self._cursor >= count:
            self._cursor = 0
        cursor = self._cursor
        chosen = cursor + int(self._uniform() * (count - cursor))
        member, other = live[chosen], live[cursor]
        live[cursor], live[chosen] = member, other
        member.live_index, other.live_index = cursor, chosen
        self._cursor = cursor + 1
        return member

    def some(self, wanted: int, skip: Member | None, *, dead_too: bool = False) -> list[Member]:
        """Return up to `wanted` distinct random alive members. `dead_too` includes suspect and recently dead ones."""
        live, recent = self.live, self.recent
        count = len(live) + (len(recent) if dead_too else 0)
        chosen: list[Member] = []
        # Like memberlist, bound the attempts and accept fewer results if the cluster is small or mostly suspect.
        attempts = 3 * wanted + 2 * min(count, 8)
        while count and len(chosen) < wanted and attempts:
            attempts -= 1
            index = int(self._uniform() * count)
            member = live[index] if index < len(live) else recent[index - len(live)]
            if member is not skip and member not in chosen and (dead_too or member.node.state == ALIVE):
                chosen.append(member)
        return chosen

    def any_dead(self) -> Member | None:
        dead = self.dead
        return dead[int(self._uniform() * len(dead))] if dead else None

    def _add_to_list(self, member: Member) -> None:
        state = member.node.state
        if state <= SUSPECT:
            member.live_index = len(self.live)
            self.live.append(member)
        elif state == DEAD:
            member.live_index = len(self.dead)
            self.dead.append(member)

    def _remove_from_list(self, member: Member) -> None:
        index = member.live_index
        if index < 0:
            return
        members = self.live if member.node.state <= SUSPECT else self.dead
        assert members[index] is member
        if members is self.live and index < self._cursor:
            # Move the hole to the cursor first, so that no member is probed twice or skipped in this round.
            self._cursor -= 1
            last_probed = members[self._cursor]
            members[index] = last_probed
            last_probed.live_index = index
            index = self._cursor
        last = members.pop()
        if index < len(members):
            members[index] = last
            last.live_index = index
        member.live_index = -1
