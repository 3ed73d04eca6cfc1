"""``CLUSTER NODES`` of made-up clusters."""

from dataclasses import dataclass, field

from agent.cache.redis.cluster.topology import Topology, View, parse


@dataclass
class Line:
    """A node as others see it. `slots`: as they are written."""

    name: str
    slots: str = ""
    of: str = ""
    flags: str = ""
    epoch: int = 0
    host: str = ""

    @property
    def id(self) -> str:
        return node_id(self.name)

    def text(self, myself: bool, opened: str) -> str:
        role = "slave" if self.of else "master"
        flags = ",".join(word for word in ("myself" if myself else "", role, self.flags) if word)
        host = self.host or f"10.0.0.{int(self.id[:2], 16)}"
        primary = node_id(self.of) if self.of else "-"
        slots = " ".join(word for word in (self.slots, opened if myself else "") if word)
        return f"{self.id} {host}:6379@16379,name {flags} {primary} 0 0 {self.epoch} connected {slots}".rstrip()


def node_id(name: str) -> str:
    return f"{ord(name[0]):02x}" + name.encode().hex().ljust(38, "0")


@dataclass
class Cluster:
    """Lines that every node sees, with what some see differently."""

    lines: list[Line]
    silent: set[str] = field(default_factory=set)
    """Names of unreachable nodes."""
    open: dict[str, str] = field(default_factory=dict)
    """Each node's reported open slots, by name."""
    otherwise: dict[str, list[Line]] = field(default_factory=dict)
    """By name, the lines that a node sees instead."""

    def views(self) -> dict[str, View]:
        found = {}
        for own in self.lines:
            if own.name in self.silent or "fail" in own.flags.split(","):
                continue
            lines = self.otherwise.get(own.name, self.lines)
            text = "\n".join(line.text(line.name == own.name, self.open.get(own.name, "")) for line in lines)
            found[own.id] = parse(text)
        return found

    def topology(self) -> Topology:
        return Topology(self.views())


def healthy() -> list[Line]:
    """Three primaries a, b, c with a replica each."""
    return [
        Line("a", "0-5460", epoch=1),
        Line("b", "5461-10922", epoch=2),
        Line("c", "10923-16383", epoch=3),
        Line("x", of="a", epoch=1),
        Line("y", of="b", epoch=2),
        Line("z", of="c", epoch=3),
    ]
