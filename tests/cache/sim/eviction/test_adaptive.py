"""The adaptive eviction policy: near the best on most workloads, cost-aware, and free of pauses."""

import os
import random
from array import array
from itertools import accumulate
from pathlib import Path

import pytest

from agent.cache.eviction import Adaptive, Node, S3Fifo, adaptive
from agent.cache.eviction.adaptive import SHAPES, SHIFT_MAX
from agent.cache.eviction.miss_cost import weighted_cost
from agent.cache.eviction.queues import REINSERTIONS_MAX, Queues, Shape
from agent.tools.commands.simulate.cache import read_trace, replay
from agent.tools.commands.simulate.reference_policies import make
from tests.harness.agent import ROOT

DATA = Path(os.environ.get("CACHE_TRACES") or ROOT.parent / "shared" / "data")
OTHERS = ("lru", "arc", "lirs", "s3fifo")
POINTS_BELOW_MAX = 1.0


def zipf(rng: random.Random, keys: int, exponent: float, count: int) -> list[int]:
    weights = list(accumulate((rank + 1) ** -exponent for rank in range(keys)))
    return rng.choices(range(keys), cum_weights=weights, k=count)


def mixed(key: int) -> int:
    """Hash the key, because sampling uses the lowest bits."""
    return key * 0x1F35_9BD1_7A5C_E6F1 % ((1 << 61) - 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "limit", "size"),
    [
        ("corda-vaultservice.gz", 40_000, 512),
        ("arc-oltp.gz", 40_000, 500),
        ("scarab-recs.trace.xz", 40_000, 1_000),
    ],
)
def test_public_trace_prefixes(name: str, limit: int, size: int) -> None:
    """Checks the quick cells of the table in loadtest/cache/hitratio.md."""
    path = DATA / name
    if not path.exists():
        pytest.skip(f"{path.name} is not in {DATA.name}/ (CACHE_TRACES names the folder)")
    keys = read_trace(path, limit=limit)
    best = max(replay(other, keys, size) for other in OTHERS)
    assert replay("adaptive", keys, size) * 100 >= best * 100 - POINTS_BELOW_MAX


def test_a_loop_that_is_longer_than_the_cache() -> None:
    keys = array("q", [number % 1_250 for number in range(60_000)])
    assert replay("s3fifo", keys, 1_000) < 0.75
    assert replay("adaptive", keys, 1_000) > 0.75


def test_files_that_are_read_again_after_others() -> None:
    """A workstation disk: files are reread after three to six others, with popular blocks between.

    Ghost lifetime decides the result, and a fixed one does much worse.
    """
    rng, keys, order = random.Random(1), array("q"), list[int]()
    popular = iter(zipf(rng, 500, 0.9, 60_000))
    while len(keys) < 60_000:
        again = len(order) >= 6 and rng.random() < 0.6
        order.append(order[-rng.randint(3, 6)] if again else len(order))
        for block in range(150):
            keys.append(10_000 + order[-1] * 150 + block)
            if rng.random() < 0.3:
                keys.append(next(popular))
    assert replay("adaptive", keys, 1_000) > replay("s3fifo", keys, 1_000) + 0.04


def test_stable_popularity() -> None:
    keys = array("q", zipf(random.Random(4), 5_000, 0.9, 60_000))
    best = max(replay(other, keys, 500) for other in OTHERS)
    assert replay("adaptive", keys, 500) * 100 >= best * 100 - POINTS_BELOW_MAX


def test_formerly_popular_entries_are_evicted() -> None:
    """After a stable phase, the main queue is full of unused keys.

    Each new key comes twice, 60 keys apart, so S3-FIFO's small queue of 20 misses the repeat.
    """
    keys = zipf(random.Random(5), 5_000, 0.9, 20_000)
    for number in range(20_000):
        keys += [10_000 + number, 10_000 + number - 60]
    tail = 20_000

    def late(name: str) -> float:
        policy, held, hits = make(name, 200), dict[int, Node](), 0
        for index, key in enumerate(map(mixed, keys)):
            node = held.get(key)
            if node is not None:
                policy.hit(node)
                hits += index >= len(keys) - tail
            else:
                held[key] = Node(key, 1)
                for gone in policy.insert(held[key]):
                    del held[gone.ident]
        return hits / tail

    assert late("s3fifo") < 0.05
    assert late("adaptive") > 0.3


def test_beats_cost_blind_policies_on_mixed_sizes_and_costs() -> None:
    rng = random.Random(6)
    sizes = [max(200, int(rng.lognormvariate(9, 2))) for _ in range(4_000)]
    costs = [weighted_cost(rng.choice((0.002, 0.002, 0.002, 0.25))) for _ in range(4_000)]
    keys = zipf(rng, 4_000, 0.8, 60_000)
    order = list(range(4_000))
    rng.shuffle(order)

    def saved(name: str) -> float:
        policy, held, total = make(name, sum(sizes) // 20), dict[int, Node](), 0.0
        for key in keys:
            key = order[key]
            ident = mixed(key)
            node = held.get(ident)
            if node is not None:
                policy.hit(node)
                total += costs[key]
            else:
                node = held[ident] = Node(ident, sizes[key])
                node.cost = costs[key]
                for gone in policy.insert(node):
                    del held[gone.ident]
        return total

    lru, s3fifo, adaptive = saved("lru"), saved("s3fifo"), saved("adaptive")
    assert adaptive > 1.15 * max(lru, s3fifo)


def test_sizes_and_costs_that_are_alike_change_nothing() -> None:
    rng = random.Random(7)
    keys = zipf(rng, 2_000, 0.8, 20_000)

    def misses(size: int, cost: float) -> list[int]:
        policy, held, found = Adaptive(300 * size), dict[int, Node](), []
        for index, key in enumerate(keys):
            ident = mixed(key)
            node = held.get(ident)
            if node is not None:
                policy.hit(node)
                continue
            found.append(index)
            node = held[ident] = Node(ident, size)
            node.cost = cost
            for gone in policy.insert(node):
                del held[gone.ident]
        return found

    assert misses(1, 1.0) == misses(1, 7.5)


def test_paper_queue_parameters_match_s3fifo() -> None:
    rng = random.Random(9)
    paper, queues = S3Fifo(100), Queues(100, Shape("paper", 0.1, 2, 3, 1.0))
    held: dict[int, tuple[Node, Node]] = {}
    for key in zipf(rng, 600, 0.7, 30_000):
        if key in held:
            if rng.random() < 0.02:
                for policy, node in zip((paper, queues), held.pop(key), strict=True):
                    policy.remove(node)
                continue
            for policy, node in zip((paper, queues), held[key], strict=True):
                policy.hit(node)
            continue
        held[key] = (Node(key, 1), Node(key, 1))
        gone = [[node.ident for node in policy.insert(new)] for policy, new in zip((paper, queues), held[key], strict=True)]
        assert gone[0] == gone[1]
        for ident in gone[0]:
            del held[ident]


def test_insertion_work_is_bounded() -> None:
    """Every node has the maximum use count; the next insertion must not scan them all."""
    queues = Queues(5_000, Shape("test", 0.02, 1, 7, 1.0))
    nodes = [Node(number << 6, 1) for number in range(5_000)]
    for node in nodes:
        queues.insert(node)
    for node in nodes:
        for _ in range(10):
            queues.hit(node)
    order_before = queues.small.oldest
    gone = queues.insert(Node(5_000 << 6, 1))
    assert len(gone) == 1 and order_before is not None
    assert queues.main.count <= REINSERTIONS_MAX + 1


def test_shadows_are_few_and_bounded() -> None:
    rng = random.Random(8)
    policy = Adaptive(20_000)
    held: dict[int, Node] = {}
    for _ in range(60_000):
        ident = rng.getrandbits(61)
        node = held[ident] = Node(ident, 1)
        for gone in policy.insert(node):
            del held[gone.ident]
    assert policy._shift == SHIFT_MAX
    for shadow in policy._shadows.each:
        assert shadow.entries() <= 20_000 >> SHIFT_MAX
    assert len(policy._shadows.each) == len(SHAPES)


def test_the_sample_of_a_huge_cache_is_smaller(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adaptive, "SHADOW_ENTRIES_MAX", 400)
    policy = Adaptive(20_000)
    for number in range(60_000):
        policy.insert(Node(mixed(number), 1))
    assert policy._shift == SHIFT_MAX + 1
    assert policy._shadows.entries() <= 400


def test_removal_also_clears_shadows() -> None:
    policy = Adaptive(1_000)
    node = Node(64, 1)
    policy.insert(node)
    assert all(shadow.entries() == 1 for shadow in policy._shadows.each)
    policy.remove(node)
    assert not any(shadow.entries() for shadow in policy._shadows.each)
    assert not policy._shadows.keys


def test_entry_value() -> None:
    assert weighted_cost(0.0) > 0 and weighted_cost(-1.0) == weighted_cost(0.0)
    assert weighted_cost(1.0) > 10 * weighted_cost(0.01)
    assert weighted_cost(0.1, weight=3.0) == 3 * weighted_cost(0.1)
    assert weighted_cost(1e9) == weighted_cost(30.0)
