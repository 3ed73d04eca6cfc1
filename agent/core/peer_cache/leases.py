"""Fill leases granted by a key's owner (Nishtala et al., NSDI 2013, section 3.2).

One agent loads while the others wait. If the holder leaves, gives up or times out, its token becomes invalid and the next waiter gets a
lease.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

LEASED: Final = 1
"""You load it."""
WAIT: Final = 2
"""Another loads it; you will hear."""
PASS: Final = 3
"""What comes is for whoever asks alone: do not wait for each other."""
BUSY: Final = 4
"""Too many wait."""
FOUND: Final = 5
"""It has come; ask for it."""
OVER: Final = 6
"""You have waited as long as you wanted; another still loads."""
NOT_MINE: Final = 7
"""The key has another home by now."""

PASS_S: Final = 5.0
"""How long nobody waits for a key whose response was not to be shared; as agents themselves do (agent.proxy.cache.hit_for_pass),
and shorter."""
PASSES_MAX: Final = 10_000
LEASES_MAX: Final = 65_536
"""Keys that are being loaded at once; of further ones everybody loads for itself."""


class Verdict:
    """For one that asks: `outcome`, and with LEASED the token, and that of whoever had the lease before and brought nothing."""

    __slots__ = ("before", "outcome", "token", "waiter")

    def __init__(self, waiter: int, outcome: int, token: int = 0, before: int = 0) -> None:
        self.waiter = waiter
        self.outcome = outcome
        self.token = token
        self.before = before


class _Waiter:
    __slots__ = ("agent", "name", "until")

    def __init__(self, name: int, agent: str, until: float) -> None:
        self.name = name
        self.agent = agent
        self.until = until


class _Lease:
    __slots__ = ("agent", "token", "until", "waiting")

    def __init__(self, token: int, agent: str, until: float) -> None:
        self.token = token
        self.agent = agent
        self.until = until
        self.waiting: deque[_Waiter] = deque()


class FillLeases:
    """All of one home. lease_s: how long a loader has; waiting_max: of all keys together. tokens: draws a new token, never 0.

    `waiter` names a question to the caller, who gets the answers of those that waited from `offered`, `released`, `gone`, `expire` and
    `keep`, in the order in which they had asked.
    """

    def __init__(self, lease_s: float, waiting_max: int, tokens: Callable[[], int]) -> None:
        self.lease_s = lease_s
        self.waiting_max = waiting_max
        self.waiting = 0
        self._tokens = tokens
        self._leases: dict[bytes, _Lease] = {}
        self._passes: dict[bytes, float] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def ask(self, now: float, key: bytes, waiter: int, agent: str, wait_s: float) -> Verdict:
        """The key is not here. LEASED, WAIT, PASS or BUSY (or OVER, where it does not want to wait)."""
        until = self._passes.get(key)
        if until is not None:
            if now < until:
                return Verdict(waiter, PASS)
            del self._passes[key]
        lease = self._leases.get(key)
        before = 0
        if lease is not None and now >= lease.until and not lease.waiting:
            before = lease.token
            lease = None  # nobody waited to take it over
        if lease is None:
            if len(self._leases) >= LEASES_MAX:
                return Verdict(waiter, BUSY)
            return Verdict(waiter, LEASED, self._grant(now, key, agent).token, before)
        if wait_s <= 0.0:
            return Verdict(waiter, OVER)
        if self.waiting >= self.waiting_max:
            return Verdict(waiter, BUSY)
        lease.waiting.append(_Waiter(waiter, agent, now + wait_s))
        self.waiting += 1
        return Verdict(waiter, WAIT)

    def valid(self, now: float, key: bytes, token: int) -> bool:
        """Whether what this token's holder brings is to be taken."""
        lease = self._leases.get(key)
        return lease is not None and lease.token == token and now < lease.until

    def offered(self, key: bytes) -> list[Verdict]:
        """It has come, from whomever; whoever waits may have it."""
        self._passes.pop(key, None)
        lease = self._leases.pop(key, None)
        return self._all(lease, FOUND) if lease is not None else []

    def released(self, now: float, key: bytes, token: int, *, unshared: bool) -> list[Verdict]:
        """The loader hands nothing over. unshared: since it is for itself alone, so nobody need wait; else the next one tries."""
        lease = self._leases.get(key)
        if lease is None or lease.token != token:
            return []
        if not unshared:
            return self._hand_on(now, key, lease)
        if len(self._passes) >= PASSES_MAX:
            self._passes.clear()
        self._passes[key] = now + PASS_S
        del self._leases[key]
        return self._all(lease, PASS)

    def gone(self, now: float, agent: str) -> list[Verdict]:
        """Nothing more comes from that agent: it waits for nothing, and what it was loading is for others to load."""
        verdicts: list[Verdict] = []
        for key, lease in list(self._leases.items()):
            if any(each.agent == agent for each in lease.waiting):
                left = deque(each for each in lease.waiting if each.agent != agent)
                self.waiting -= len(lease.waiting) - len(left)
                lease.waiting = left
            if lease.agent == agent:
                verdicts.extend(self._hand_on(now, key, lease))
        return verdicts

    def left(self, key: bytes, waiter: int) -> None:
        """One of those that wait does not any more."""
        lease = self._leases.get(key)
        if lease is not None:
            left = deque(each for each in lease.waiting if each.name != waiter)
            self.waiting -= len(lease.waiting) - len(left)
            lease.waiting = left

    def expire(self, now: float) -> list[Verdict]:
        """Leases whose time is up go to the next; who has waited long enough hears so."""
        verdicts: list[Verdict] = []
        for key, lease in list(self._leases.items()):
            if any(each.until <= now for each in lease.waiting):
                over = [each for each in lease.waiting if each.until <= now]
                lease.waiting = deque(each for each in lease.waiting if each.until > now)
                self.waiting -= len(over)
                verdicts.extend(Verdict(each.name, OVER) for each in over)
            if lease.until <= now:
                verdicts.extend(self._hand_on(now, key, lease))
        for key in [key for key, until in self._passes.items() if until <= now]:
            del self._passes[key]
        return verdicts

    def keep(self, ours: Callable[[bytes], bool]) -> list[Verdict]:
        """Other agents are home to some keys now: their leases are void here, and who waits is to ask there."""
        verdicts: list[Verdict] = []
        for key in [key for key in self._leases if not ours(key)]:
            verdicts.extend(self._all(self._leases.pop(key), NOT_MINE))
        return verdicts

    def _grant(self, now: float, key: bytes, agent: str) -> _Lease:
        lease = self._leases[key] = _Lease(self._tokens(), agent, now + self.lease_s)
        return lease

    def _hand_on(self, now: float, key: bytes, lease: _Lease) -> list[Verdict]:
        del self._leases[key]
        if not lease.waiting:
            return []
        heir = lease.waiting.popleft()
        self.waiting -= 1
        fresh = self._grant(now, key, heir.agent)
        fresh.waiting = lease.waiting
        return [Verdict(heir.name, LEASED, fresh.token, lease.token)]

    def _all(self, lease: _Lease, outcome: int) -> list[Verdict]:
        self.waiting -= len(lease.waiting)
        return [Verdict(each.name, outcome) for each in lease.waiting]
