"""Load-balancing policies, one `Chooser` class each.

A chooser is rebuilt when the set of usable endpoints changes, so that a pick never iterates over all of them.

An untried endpoint starts with zero cost, as in Finagle. With a decaying 30 ms estimate, it would lose to a 1 ms endpoint for half a
minute. Weights apply to the random draw and the in-flight count, because dividing the whole cost by weight would starve the lighter of two
idle endpoints.
"""

from bisect import bisect_left
from hashlib import blake2b
from struct import Struct
from typing import Final

from agent.proxy.routing.endpoint import Endpoint, hash_of

VNODES: Final = 160
"""Ring points for the endpoint with the smallest weight."""
VNODES_FACTOR_MAX: Final = 64
"""Heavier endpoints get at most this many times as many points."""
MAGLEV_SIZE: Final = 2039
MAGLEV_SIZE_LARGE: Final = 65_537
"""Prime table sizes (Eisenbud et al., NSDI 2016); the large one from 20 endpoints on."""
MAGLEV_LAST_SLOTS: Final = 128
"""With this few free slots, comparing them all is faster than probing for one."""
_EIGHT: Final = Struct("<8Q")


class Random:
    """A seeded generator: xorshift32 plus a Weyl sequence, as in Marsaglia's xorwow, with a period of nearly 2⁶⁴.

    No intermediate value exceeds 45 bits, so compiled code never boxes an integer.
    """

    def __init__(self, seed: int) -> None:
        self._x = (seed & 0xFFFFFFFF) or 0x9E3779B9
        self._weyl = (seed >> 32) & 0xFFFFFFFF

    def u32(self) -> int:
        """32 random bits."""
        x = self._x
        x ^= (x << 13) & 0xFFFFFFFF
        x ^= x >> 17
        x ^= (x << 5) & 0xFFFFFFFF
        self._x = x
        self._weyl = (self._weyl + 362_437) & 0xFFFFFFFF
        return (x + self._weyl) & 0xFFFFFFFF


class Chooser:
    """Weighted random choice, and the base class of the other policies."""

    def __init__(self, endpoints: list[Endpoint], random: Random) -> None:
        self.endpoints = endpoints
        self.random = random
        self.weighted: list[Endpoint] = []
        """Each endpoint repeated in proportion to its weight. With equal weights, this is `endpoints` itself."""
        min_weight = min((endpoint.weight for endpoint in endpoints), default=1)
        if all(endpoint.weight == min_weight for endpoint in endpoints):
            self.weighted = endpoints
        else:
            total = sum(endpoint.weight for endpoint in endpoints)
            scale = min(1.0, 4096.0 / total)
            for endpoint in endpoints:
                self.weighted.extend([endpoint] * max(1, round(endpoint.weight * scale)))
        self.first: Endpoint | None = None
        """The first of the two candidates in the last comparison, if any."""
        self.second: Endpoint | None = None
        self.first_cost = 0.0
        self.second_cost = 0.0

    def choose(self, now: float, hash_key: int) -> Endpoint:
        return self.weighted[(self.random.u32() * len(self.weighted)) >> 32]

    def cheaper(self, a: Endpoint, a_cost: float, b: Endpoint, b_cost: float) -> Endpoint:
        """Return the cheaper endpoint, and record the comparison for diagnostics."""
        self.first = a
        self.second = b
        self.first_cost = a_cost
        self.second_cost = b_cost
        return a if a_cost <= b_cost else b


class TwoChoices(Chooser):
    """Power of two choices (Mitzenmacher): the cheaper of two random endpoints, by peak EWMA × outstanding requests.

    With equal weights the candidates are distinct. Otherwise they are drawn by weight with replacement, so that equal costs give traffic
    shares that match the weights exactly.
    """

    def choose(self, now: float, hash_key: int) -> Endpoint:
        endpoints = self.endpoints
        count = len(endpoints)
        if count == 1:
            return endpoints[0]
        number = self.random.u32()
        weighted = self.weighted
        if weighted is not endpoints:
            a = weighted[(number * len(weighted)) >> 32]
            b = weighted[(self.random.u32() * len(weighted)) >> 32]
            if a is b:
                self.first = None
                return a
            return self._choose_between(a, b, now)
        first = (number & 0xFFFF) * count >> 16
        second = (number >> 16) * (count - 1) >> 16
        if second >= first:
            second += 1
        return self._choose_between(endpoints[first], endpoints[second], now)

    def _choose_between(self, a: Endpoint, b: Endpoint, now: float) -> Endpoint:
        if b.errs_more_than(a):
            self.first = None
            return a
        return self.compare(a, b, now)

    def compare(self, a: Endpoint, b: Endpoint, now: float) -> Endpoint:
        # A stream's head says little about its cost, and is recorded only when the stream ends. Its peaks would outweigh the load.
        if a.streams + b.streams > 0:
            return self.cheaper(a, a.load(now), b, b.load(now))
        return self.cheaper(a, a.cost(now), b, b.cost(now))


class LeastRequest(TwoChoices):
    """Picks, of two random endpoints, the one with fewer outstanding requests relative to its weight."""

    def compare(self, a: Endpoint, b: Endpoint, now: float) -> Endpoint:
        return self.cheaper(a, a.load(now), b, b.load(now))


class RoundRobin(Chooser):
    """Smooth weighted round robin, as in nginx, with a precomputed schedule."""

    def __init__(self, endpoints: list[Endpoint], random: Random) -> None:
        super().__init__(endpoints, random)
        self._turn = endpoints if self.weighted is endpoints else _smooth(endpoints)
        self._next = random.u32() % len(self._turn) if self._turn else 0

    def choose(self, now: float, hash_key: int) -> Endpoint:
        index = self._next
        self._next = index + 1 if index + 1 < len(self._turn) else 0
        return self._turn[index]


def _smooth(endpoints: list[Endpoint]) -> list[Endpoint]:
    total = sum(endpoint.weight for endpoint in endpoints)
    scale = min(1.0, 4096.0 / total)
    weights = [max(1, round(endpoint.weight * scale)) for endpoint in endpoints]
    total = sum(weights)
    current = [0] * len(endpoints)
    turn: list[Endpoint] = []
    for _ in range(total):
        best = 0
        for index, weight in enumerate(weights):
            current[index] += weight
            if current[index] > current[best]:
                best = index
        current[best] -= total
        turn.append(endpoints[best])
    return turn


class RingHash(Chooser):
    """Consistent hashing (Karger): removing an endpoint moves only its own keys."""

    def __init__(self, endpoints: list[Endpoint], random: Random) -> None:
        super().__init__(endpoints, random)
        min_weight = min(endpoint.weight for endpoint in endpoints)
        owners: dict[int, Endpoint] = {}
        for endpoint in endpoints:
            name = endpoint.address.encode("latin-1")
            for number in range(round(min(endpoint.weight / min_weight, VNODES_FACTOR_MAX) * VNODES / 8)):
                for point in eight_points(b"%b/%d" % (name, number)):
                    owners[point] = endpoint
        self._points = sorted(owners)
        self._owners = [owners[point] for point in self._points]

    def choose(self, now: float, hash_key: int) -> Endpoint:
        if hash_key < 0:
            return self.weighted[(self.random.u32() * len(self.weighted)) >> 32]
        index = bisect_left(self._points, hash_key)
        return self._owners[index if index < len(self._owners) else 0]


def eight_points(value: bytes) -> tuple[int, ...]:
    """Derive eight 64-bit hashes from one digest. A ring of 1,000 endpoints then builds in 1/6 s instead of 1 s."""
    return _EIGHT.unpack(blake2b(value).digest())


class Maglev(Chooser):
    """Maglev hashing (Eisenbud et al., NSDI 2016): a table, one look-up, near-even shares.

    The table is filled in the paper's order, but only as far as look-ups need, so a change of endpoints does not stall the event loop.
    """

    def __init__(self, endpoints: list[Endpoint], random: Random) -> None:
        super().__init__(endpoints, random)
        size = MAGLEV_SIZE if len(endpoints) < 20 else MAGLEV_SIZE_LARGE
        names = [endpoint.address.encode("latin-1") for endpoint in endpoints]
        max_weight = max(endpoint.weight for endpoint in endpoints)
        self._size = size
        self._owners = list(endpoints)
        self._offsets = [hash_of(name + b"/offset") % size for name in names]
        self._skips = [hash_of(name + b"/skip") % (size - 1) + 1 for name in names]
        self._shares = [endpoint.weight / max_weight for endpoint in endpoints]
        self._due = [0.0] * len(endpoints)
        self._table = [-1] * size
        self._unfilled = size
        self._last_slots: list[int] = []

    def choose(self, now: float, hash_key: int) -> Endpoint:
        if hash_key < 0:
            return self.weighted[(self.random.u32() * len(self.weighted)) >> 32]
        slot = hash_key % self._size
        while self._table[slot] < 0:
            self._fill_round()
        return self._owners[self._table[slot]]

    def _fill_round(self) -> None:
        """Each endpoint that is due takes the next free slot of its permutation."""
        due, table, size = self._due, self._table, self._size
        for index, share in enumerate(self._shares):
            due[index] += share
            if due[index] < 1.0 or not self._unfilled:
                continue
            due[index] -= 1.0
            slot, skip = self._offsets[index], self._skips[index]
            if self._unfilled <= MAGLEV_LAST_SLOTS:
                slot = self._take_last_slot(slot, skip)
            while table[slot] >= 0:
                slot = (slot + skip) % size
            table[slot] = index
            self._offsets[index] = (slot + skip) % size
            self._unfilled -= 1

    def _take_last_slot(self, offset: int, skip: int) -> int:
        """The free slot that probing from `offset` would reach first."""
        size = self._size
        if not self._last_slots:
            self._last_slots = [slot for slot, owner in enumerate(self._table) if owner < 0]
        inverse: int = pow(skip, -1, size)
        steps = [(slot - offset) * inverse % size for slot in self._last_slots]
        return self._last_slots.pop(steps.index(min(steps)))


def make_chooser(policy: str, endpoints: list[Endpoint], random: Random) -> Chooser:
    """The chooser of a policy by its name in the configuration."""
    if policy == "round_robin":
        return RoundRobin(endpoints, random)
    if policy == "least_request":
        return LeastRequest(endpoints, random)
    if policy == "random":
        return Chooser(endpoints, random)
    if policy == "ring_hash":
        return RingHash(endpoints, random)
    if policy == "maglev":
        return Maglev(endpoints, random)
    return TwoChoices(endpoints, random)
