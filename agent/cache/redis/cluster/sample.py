"""Data sampled from one node: two ``INFO`` readings for rates, its settings and its latency."""

from collections.abc import Mapping

from msgspec import Struct


def parse_info(answer: str) -> dict[str, str]:
    """Parse the ``name:value`` lines of ``INFO``."""
    pairs = (line.partition(":") for line in answer.splitlines() if not line.startswith("#"))
    return {name: value for name, colon, value in pairs if colon}


def supports_atomic_migration(version: tuple[int, ...]) -> bool:
    """True for Redis 8.4 and later, which have ``CLUSTER MIGRATION``."""
    return len(version) == 2 and version >= (8, 4)  # Valkey's version has four parts


def version_of(info: Mapping[str, str]) -> tuple[int, ...]:
    """The major and minor version, which determine the dump format. For Valkey, the compatible Redis version followed by its own."""
    parts = [part for name in ("redis_version", "valkey_version") for part in info.get(name, "").split(".")[:2]]
    return tuple(int(part) for part in parts if part.isdigit())


class SlowCommand(Struct, frozen=True):
    """A slow log entry. `command` is truncated."""

    at: float
    ms: float
    command: str


class BigKey(Struct, frozen=True):
    """A large key found by sampling. `elements` is a collection's size or a string's length."""

    key: str
    kind: str
    bytes: int
    elements: int
    slot: int


class Sample(Struct, frozen=True):
    """A node's statistics, or only an `error` if it is unreachable. `missing` maps denied commands to their errors. The two INFO readings
    are `seconds` apart, during which the manager sent `own` commands."""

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
        """A numeric INFO field, or the default if it is missing or invalid."""
        return _number(self.info.get(name), default)

    def setting(self, name: str, default: float = 0.0) -> float:
        return _number(self.settings.get(name), default)

    def rate(self, name: str) -> float:
        """An INFO counter's increase per second, or 0 after a reset."""
        if self.seconds <= 0:
            return 0.0
        return max(0.0, self.number(name) - _number(self.before.get(name), 0.0)) / self.seconds

    @property
    def ops(self) -> float:
        """Commands per second between the readings. With only one reading, Redis's own mean over 1.6 s."""
        if self.seconds <= 0:
            return self.number("instantaneous_ops_per_sec")
        return max(0.0, self.rate("total_commands_processed") - self.own / self.seconds)

    @property
    def cpu(self) -> float:
        """The main thread's CPU use as a fraction of one core. Before Redis 6.2, the whole process's."""
        suffix = "_main_thread" if "used_cpu_user_main_thread" in self.info else ""
        return self.rate(f"used_cpu_user{suffix}") + self.rate(f"used_cpu_sys{suffix}")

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
        """0 means unlimited."""
        return int(self.number("maxmemory"))

    @property
    def room(self) -> int | None:
        """Free bytes below ``maxmemory``, or None if it is unlimited."""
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
        for database, line in self.info.items():
            if database.startswith("db") and database[2:].isdigit():
                total += int(_number(dict(part.partition("=")[::2] for part in line.split(",")).get(name), 0.0))
        return total

    def commands(self) -> dict[str, float]:
        """Calls a second by command, the most frequent first (``INFO commandstats``)."""
        found = {}
        for name in self.info:
            if name.startswith("cmdstat_") and self.seconds > 0:
                calls = (_number(dict(p.partition("=")[::2] for p in line.split(",")).get("calls"), 0.0) for line in self._both(name))
                found[name[8:]] = max(0.0, next(calls) - next(calls)) / self.seconds
        return dict(sorted(((name, rate) for name, rate in found.items() if rate > 0), key=lambda pair: (-pair[1], pair[0])))

    def _both(self, name: str) -> tuple[str, str]:
        return self.info[name], self.before.get(name, "")


def _number(value: str | None, default: float) -> float:
    try:
        return float(value) if value else default
    except ValueError:
        return default
