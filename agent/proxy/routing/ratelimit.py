"""Token-bucket rate limiting, with one shared bucket or one per key. Buckets refill lazily, without timers."""

from typing import Final, NamedTuple

from agent.core.http.head import RequestHead
from agent.core.http.parse_cache import digest_if_long
from agent.proxy.routing.buckets import Buckets
from agent.proxy.routing.config import RateLimit
from agent.proxy.routing.path_patterns import resolved_path

HELD: Final = -1.0
"""In place of a waiting time: the bucket is empty only because calls in flight hold tokens that they may return."""


class Hold(NamedTuple):
    """Tokens that a call takes from a shared bucket until it ends."""

    id: str
    tokens: int


NO_HOLD: Final = Hold("", 0)


class Limiter:
    """The buckets of one `RateLimit`."""

    def __init__(self, config: RateLimit) -> None:
        self.config = config
        amount = config.tokens or config.requests
        self.counts_tokens = config.tokens > 0
        """Whether a model call must `charge` its input and output tokens."""
        self.shared = config.shared
        self.rate = amount / config.per if config.per > 0 else float(amount)
        """Tokens per second."""
        self.burst = float(config.burst or amount)
        self.text = f"{amount} {'tokens' if config.tokens else 'requests'} in {config.per:g} s" + (
            f" by {config.key}" if config.key else ""
        )
        kind, _, name = config.key.partition(":")
        self._kind = kind
        self._header = name.lower().encode("latin-1")
        self.buckets = Buckets(self.rate, self.burst, config.keys_max)
        self._held: dict[bytes, int] = {}
        self.waiting: dict[bytes, list[object]] = {}
        """By key, the model calls that wait for held tokens, oldest first."""

    def inherit(self, old: Limiter) -> None:
        """Take over the buckets of a limit that a reload has changed. Used tokens stay used."""
        self.buckets = old.buckets
        self.buckets.reconfigure(self.rate, self.burst, self.config.keys_max)
        self._held = old._held
        self.waiting = old.waiting

    def key_of(self, head: RequestHead, client: bytes) -> bytes:
        """Which bucket a request draws from. Requests without the header share one."""
        if not self._kind:
            return b""
        if self._kind == "header":
            return digest_if_long(head.get(self._header) or b"")
        if self._kind == "path":
            path = resolved_path(head.path.decode("latin-1")).lower().rstrip("/")
            return digest_if_long(path.encode() or b"/")
        return client

    def take(self, key: bytes, now: float) -> float:
        """Take a token and return 0.0, or return the seconds until one is available."""
        bucket = self.buckets.refill(key, now)
        if bucket.tokens < 1.0:
            missing = 1.0 - bucket.tokens - self._held.get(key, 0)  # the call may wait for the held tokens
            if missing > 0.0:
                return missing / self.rate
        bucket.tokens -= 1.0
        return 0.0

    def charge(self, key: bytes, amount: int, now: float) -> None:
        """Take more tokens for an admitted request, or return some. The bucket may go into debt."""
        bucket = self.buckets.refill(key, now)
        bucket.tokens = min(bucket.tokens - amount, self.burst)

    def mark_held(self, key: bytes, change: int) -> None:
        """Record that more, or fewer, of the charged tokens are only held for output that may never come."""
        held = self._held.pop(key, 0) + change
        if held > 0:
            self._held[key] = held

    def debt_s(self, key: bytes, now: float) -> float:
        """The seconds until a bucket in debt has a token again, 0 if it is not in debt, or `HELD`."""
        level = self.buckets.refill(key, now).tokens
        if level >= 0.0:
            return 0.0
        without_holds = level + self._held.get(key, 0)
        return HELD if without_holds >= 0.0 else (1.0 - without_holds) / self.rate

    def level(self, key: bytes) -> float:
        """Tokens that the last `take` of this key left."""
        return self.buckets.level(key)


def limiters_for(configs: tuple[RateLimit, ...], before: list[Limiter]) -> list[Limiter]:
    """Build limiters. Each continues the most similar one in `before` that counts the same thing."""
    unchanged = {old.config: old for old in before if old.config in configs}
    changed = [old for old in before if old.config not in configs]
    limiters: list[Limiter] = []
    for config in configs:
        if config in unchanged:
            limiters.append(unchanged.pop(config))
            continue
        limiter = Limiter(config)
        alike = [old for old in changed if old.counts_tokens == limiter.counts_tokens and old.config.key == config.key]
        alike = [old for old in alike if old.config.per == config.per] or alike
        if alike:
            changed.remove(alike[0])
            limiter.inherit(alike[0])
        limiters.append(limiter)
    return limiters
