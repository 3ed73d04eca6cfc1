"""Parses each node's ``CLUSTER NODES`` output and merges the views."""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from agent.cache.redis.cluster.slots import SLOTS
from agent.core.host_port import split_address

MIGRATING: Final = "migrating"
IMPORTING: Final = "importing"


class NodesError(ValueError):
    """A malformed ``CLUSTER NODES`` reply."""


class Member(Struct, frozen=True):
    """A line of ``CLUSTER NODES``. `primary` is the ID of a replica's primary, and `slots` holds inclusive ranges."""

    id: str
    host: str
    port: int
    flags: frozenset[str]
    primary: str
    epoch: int
    connected: bool
    slots: tuple[tuple[int, int], ...]

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_primary(self) -> bool:
        return "master" in self.flags

    @property
    def failed(self) -> bool:
        return "fail" in self.flags

    @property
    def suspected(self) -> bool:
        return "fail?" in self.flags

    @property
    def placed(self) -> bool:
        """Known by an address and past the handshake."""
        return not self.flags & {"handshake", "noaddr"}

    @property
    def count(self) -> int:
        """How many slots."""
        return sum(last - first + 1 for first, last in self.slots)


class OpenSlot(Struct, frozen=True):
    """A slot marked as MIGRATING to, or IMPORTING from, the node with the ID `other`."""

    slot: int
    state: str
    other: str


class View(Struct, frozen=True):
    """One node's view of the cluster. A node reports only its own open slots."""

    myself: str
    members: tuple[Member, ...]
    open: tuple[OpenSlot, ...] = ()

    def member(self, id_: str) -> Member | None:
        return next((member for member in self.members if member.id == id_), None)

    def owner(self, slot: int) -> str:
        """The owner's id; empty where it sees none."""
        return next((member.id for member in self.members for first, last in member.slots if first <= slot <= last), "")

    def owners(self) -> list[str]:
        """The owner's id by slot; empty where it sees none."""
        found = [""] * SLOTS
        for member in self.members:
            for first, last in member.slots:
                found[first : last + 1] = [member.id] * (last - first + 1)
        return found


def parse(answer: str, host: str = "") -> View:
    """Parse ``CLUSTER NODES`` of Redis 3 to 8. Raises NodesError.

    `host` is the responding node's host, which it does not know until it has met another node.
    """
    members: list[Member] = []
    opened: list[OpenSlot] = []
    myself = ""
    for line in answer.splitlines():
        if not line.strip():
            continue
        try:
            member, its_open = _line(line.split(), host)
        except (ValueError, IndexError) as error:
            raise NodesError(f"a line of CLUSTER NODES: found {line!r}") from error
        members.append(member)
        if "myself" in member.flags:
            myself = member.id
            opened = its_open
    if not myself:
        raise NodesError("CLUSTER NODES: no node has the `myself` flag")
    return View(myself, tuple(members), tuple(opened))


def _line(words: list[str], host: str) -> tuple[Member, list[OpenSlot]]:
    """Raises ValueError, IndexError."""
    id_, place, flags, primary = words[:4]
    # host:port@bus[,hostname[,name=value…]]
    its_host, port = split_address(place.partition(",")[0].partition("@")[0])
    runs: list[tuple[int, int]] = []
    opened: list[OpenSlot] = []
    for word in words[8:]:
        if word.startswith("["):
            to, _, other = word[1:-1].partition("->-")
            if other:
                opened.append(OpenSlot(int(to), MIGRATING, other))
            else:
                slot, _, other = word[1:-1].partition("-<-")
                opened.append(OpenSlot(int(slot), IMPORTING, other))
            continue
        first, _, last = word.partition("-")
        runs.append((int(first), int(last or first)))
    if any(not 0 <= first <= last < SLOTS for first, last in runs) or any(not 0 <= one.slot < SLOTS or not one.other for one in opened):
        raise ValueError(words)
    its_flags = frozenset(flags.split(","))
    known = its_host or (host if "myself" in its_flags else "")
    member = Member(
        id_, known, int(port or 0), its_flags, "" if primary == "-" else primary, int(words[6]), words[7] == "connected", tuple(runs)
    )
    return member, opened


def _address_order(member: Member) -> tuple[list[str], int]:
    """A sort key that puts 10.0.0.9 before 10.0.0.10."""
    return [part.zfill(10) if part.isdigit() else part for part in re.split(r"(\d+)", member.host)], member.port


class Topology:
    """The merged views. A node is trusted about itself, and other nodes describe the unreachable ones.

    `owners` lists each slot's owner ID, or an empty string. A reachable primary's own claim wins, by highest epoch, and otherwise the
    majority of views. `disputed` holds the slots on which views differ.
    """

    def __init__(self, views: Mapping[str, View], heirs: Mapping[str, str] | None = None) -> None:
        """`views` is keyed by node ID. `heirs` maps former primaries to their successors, since CLUSTER NODES keeps no history."""
        self.views = dict(sorted(views.items()))
        self.heirs = dict(heirs or {})
        self.members = self._members()
        self.owners, self.disputed = self._owners()

    def _members(self) -> dict[str, Member]:
        reports: dict[str, list[Member]] = {}
        for view in self.views.values():
            for member in view.members:
                reports.setdefault(member.id, []).append(member)
        found: dict[str, Member] = {}
        for id_, lines in sorted(reports.items()):
            own = self.views[id_].member(id_) if id_ in self.views else None
            # For an unreachable node, trust the highest epoch, which reflects the latest failover.
            found[id_] = own or max(lines, key=lambda line: (line.epoch, line.failed, line.address))
        return found

    def _owners(self) -> tuple[list[str], frozenset[int]]:
        seen = {id_: view.owners() for id_, view in self.views.items()}
        if not seen:
            return [""] * SLOTS, frozenset()
        first = next(iter(seen.values()))
        owners = list(first)
        if all(other == first for other in seen.values()):
            return owners, frozenset()
        disputed = frozenset(slot for slot in range(SLOTS) if any(other[slot] != first[slot] for other in seen.values()))
        for slot in disputed:
            owners[slot] = self._claimed(slot, seen)
        return owners, disputed

    def _claimed(self, slot: int, seen: Mapping[str, list[str]]) -> str:
        claims = [id_ for id_, owners in seen.items() if owners[slot] == id_ and self.members[id_].is_primary]
        if claims:
            return max(claims, key=lambda id_: (self.members[id_].epoch, id_))
        votes: dict[str, int] = {"": 0}
        for owners in seen.values():
            # Releasing a slot is not gossiped, so others may still list a node that disclaims it.
            named = "" if owners[slot] in seen else owners[slot]
            votes[named] = votes.get(named, 0) + 1
        return max(votes, key=lambda id_: (votes[id_], id_))

    @property
    def primaries(self) -> list[Member]:
        """Sorted by address, including failed primaries that were replaced."""
        return sorted((member for member in self.members.values() if member.is_primary), key=_address_order)

    def serving(self) -> list[Member]:
        """The reachable, healthy primaries, which can receive slots."""
        return [member for member in self.primaries if member.id in self.views and not member.failed and member.placed]

    def replicas(self, primary: str) -> list[Member]:
        found = (member for member in self.members.values() if not member.is_primary and member.primary == primary)
        return sorted(found, key=_address_order)

    def slots_of(self, id_: str) -> list[int]:
        return [slot for slot, owner in enumerate(self.owners) if owner == id_]

    def open(self) -> list[tuple[str, OpenSlot]]:
        """(node ID, mark) pairs by slot, for primaries only: Valkey's replicas mirror their primary's marks but refuse SETSLOT."""
        found = [(id_, one) for id_, view in self.views.items() for one in view.open if self.members[id_].is_primary]
        return sorted(found, key=lambda pair: (pair[1].slot, pair[1].state, pair[0]))

    def successor(self, id_: str) -> Member | None:
        """The primary that has a node's data: the node itself, its primary or its successor. None if unknown."""
        for _ in range(8):
            member = self.members.get(id_)
            if member is not None and member.is_primary and not member.failed and id_ in self.views:
                return member
            id_ = member.primary if member is not None and not member.is_primary else self.heirs.get(id_, "")
        return None

    def heirs_since(self, before: Topology) -> dict[str, str]:
        """The earlier topology's `heirs`, plus the replicas promoted since."""
        found = dict(before.heirs)
        for member in before.members.values():
            now = self.members.get(member.id)
            if not member.is_primary and now is not None and now.is_primary:
                found[member.primary] = member.id
        return found

    def name(self, id_: str) -> str:
        """Address of a node, or its id where it is not known."""
        member = self.members.get(id_)
        return member.address if member is not None and member.host else id_[:8]
