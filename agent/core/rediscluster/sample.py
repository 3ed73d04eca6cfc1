"""Data sampled from one node: two ``INFO`` readings for rates, its settings and its latency."""

from collections.abc import Mapping

from msgspec import Struct


def parse_info(answer: str) -> dict[str, str]:
    """``INFO`` as names and values; lines that are none are left out."""
    pairs = (line.partition(":") for line in answer.splitlines() if not line.startswith("#"))
    return {name: value for name, colon, value in pairs if colon}


def moves_whole(version: tuple[int, ...]) -> bool:
    """Whether such a server gives slots away by itself (``CLUSTER MIGRATION``): Redis from 8.4 on. Its replica, when it takes over, drops
    what it holds of slots that are on their way key by key."""
    return len(version) == 2 and version >= (8, 4)  # Valkey has more to say of its version


def version_of(info: Mapping[str, str]) -> tuple[int, ...]:
    """Major and minor: the format of keys changes with them. Of Valkey, the Redis that it is compatible with and then its own."""
    parts = [part for name in ("redis_version", "valkey_version") for part in info.get(name, "").split(".")[:2]]
    return tuple(int(part) for part in parts if part.isdigit())


class SlowCommand(Struct, frozen=True):
    """An entry of the slow log. `command`: its words, cut."""

    at: float
    ms: float
    command: str


class BigKey(Struct, frozen=True):
    """A key that the sampled scan met. `elements`: of a collection; the length of a string."""

    key: str
    kind: str
    bytes: int
    elements: int
    slot: int


class Sample(Struct, frozen=True):
    """A node's figures. `error`: why it could not be asked; nothing else is known then. `missing`: what it refused or did not give,
    by command. `seconds` between the two INFO, in which `own` of the commands were ours."""

    address: str
    id: str = ""
    error: str = ""
    info: Mapping[str, str] = {}
    before: Mapping[str, str] = {}
    seconds: float = 0.0
    own: int = 0
    pings_ms: tuple[float, ...] = ()
    settings: Mapping[str, str] = {}
    slow: tuple[SlowCommand, ...] = ()
    now: float = 0.0
    big: tuple[BigKey, ...] = ()
    scanned: int = 0
    missing: Mapping[str, str] = {}

    def number(self, name: str, default: float = 0.0) -> float:
        """A figure of INFO; the default where it is not there or none."""
        return _number(self.info.get(name), default)

    def setting(self, name: str, default: float = 0.0) -> float:
        return _number(self.settings.get(name), default)

    def rate(self, name: str) -> float:
        """How much a counter of INFO grew a second; 0 where it was set back."""
        if self.seconds <= 0:
            return 0.0
        return max(0.0, self.number(name) - _number(self.before.get(name), 0.0)) / self.seconds

    @property
    def ops(self) -> float:
        """Commands a second between the two looks. Redis's own figure, a mean over 1.6 s, where there was one look."""
        if self.seconds <= 0:
            return self.number("instantaneous_ops_per_sec")
        return max(0.0, self.rate("total_commands_processed") - self.own / self.seconds)

    @property
    def cpu(self) -> float:
        """Share of one core that the thread which executes commands used; of the whole process before Redis 6.2."""
        whose = "_main_thread" if "used_cpu_user_main_thread" in self.info else ""
        return self.rate(f"used_cpu_user{whose}") + self.rate(f"used_cpu_sys{whose}")

    @property
    def ping_ms(self) -> float:
        """The median."""
        return sorted(self.pings_ms)[len(self.pings_ms) // 2] if self.pings_ms else 0.0

    @property
    def ping_max_ms(self) -> float:
        return max(self.pings_ms, default=0.0)

    @property
    def role(self) -> str:
        """``primary``, ``replica``, or empty where it is not known."""
        return {"master": "primary", "slave": "replica"}.get(self.info.get("role", ""), "")

    @property
    def version(self) -> str:
        return self.info.get("valkey_version") or self.info.get("redis_version", "")

    @property
    def memory(self) -> int:
        return int(self.number("used_memory"))

    @property
    def memory_max(self) -> int:
        """0: no bound."""
        return int(self.number("maxmemory"))

    @property
    def room(self) -> int | None:
        """Bytes that it takes until its bound; None where it has none."""
        return max(0, self.memory_max - self.memory) if self.memory_max else None

    @property
    def keys(self) -> int:
        return self._of_keyspace("keys")

    @property
    def expiring(self) -> int:
        """Keys with a time to live."""
        return self._of_keyspace("expires")

    def _of_keyspace(self, name: str) -> int:
        total = 0
        for database, told in self.info.items():
            if database.startswith("db") and database[2:].isdigit():
                total += int(_number(dict(part.partition("=")[::2] for part in told.split(",")).get(name), 0.0))
        return total

    def commands(self) -> dict[str, float]:
        """Calls a second by command, the most frequent first (``INFO commandstats``)."""
        found = {}
        for name in self.info:
            if name.startswith("cmdstat_") and self.seconds > 0:
                calls = (_number(dict(p.partition("=")[::2] for p in told.split(",")).get("calls"), 0.0) for told in self._both(name))
                found[name[8:]] = max(0.0, next(calls) - next(calls)) / self.seconds
        return dict(sorted(((name, rate) for name, rate in found.items() if rate > 0), key=lambda pair: (-pair[1], pair[0])))

    def _both(self, name: str) -> tuple[str, str]:
        return self.info[name], self.before.get(name, "")


def _number(value: str | None, default: float) -> float:
    try:
        return float(value) if value else default
    except ValueError:
        return default
