"""Shard map encoding, the lookup table, and poison slot detection."""

import pytest

from agent.core.placement.model import Loads, Member, Rules, Slice
from agent.core.placement.poison_keys import OwnerCrash, poisoned_slots, recent
from agent.core.placement.ring import plan_ring
from agent.core.placement.slots import SLOTS, slot_of
from agent.fleet.placement.document import MapError, ShardMap, decode, encode, rows_of, table_of
from agent.fleet.placement.handover import HeldSlots, joined, settle


def made(count: int = 5) -> tuple[ShardMap, tuple[Slice, ...]]:
    there = [Member(f"web-{number}", "a", f"10.0.0.{number}:80") for number in range(count)]
    slices = joined(settle(plan_ring((), there, Loads(), Rules()).slices, 1, lambda owner, one: True))
    places, rows = rows_of(slices, {member.id: member for member in there})
    return ShardMap("carts", "affinity", 7, places, rows), slices


def test_map_round_trips() -> None:
    shard_map, slices = made()
    data = encode(shard_map)
    assert len(data) < 8000  # 629 runs
    assert decode(data) == shard_map
    assert decode(data).slices() == slices


@pytest.mark.parametrize(
    ("octets", "said"),
    [
        (b"", "no shard map"),
        (b"{}", "missing required field"),
        (b"\x78\x9c\x00", "no shard map"),
        (b'{"name":"a","mode":"slices","version":1,"places":[["x"]],"rows":[[16384,[1]]]}', "invalid owner"),
        (b'{"name":"a","mode":"slices","version":1,"places":[["x"]],"rows":[[9,[0]],[9,[0]]]}', "up to 9 after 9"),
        (b'{"name":"a","mode":"slices","version":1,"places":[["x"]],"rows":[[9,[0]]]}', "expected all 16384"),
    ],
)
def test_invalid_map_is_rejected(octets: bytes, said: str) -> None:
    with pytest.raises(MapError, match=said):
        decode(octets)


def test_an_agent_finds_a_slots_owner_and_knows_its_own() -> None:
    shard_map, slices = made()
    table = table_of(shard_map, "web-3")
    for one in slices:
        shard = table.of_slot[one.start]
        assert shard is table.of_slot[one.end - 1]
        assert shard.owners == list(one.owners)
        assert shard.addresses == [f"10.0.0.{one.owners[0][-1]}:80"]
        assert shard.mine == (one.owners == ("web-3",))


def test_keys_spread_over_the_slots() -> None:
    counts = [0] * 64
    for number in range(64_000):
        counts[slot_of(b"user-%d" % number) * 64 // SLOTS] += 1
    assert min(counts) > 850 and max(counts) < 1150


def test_owner_report_releases_only_slots_it_knows_it_lost() -> None:
    one = Slice(10, 20, ("web-1",), 5, ("web-2",))
    assert HeldSlots(5).free(one) and HeldSlots(6, (9, 20)).free(one)
    assert not HeldSlots(4).free(one)
    assert not HeldSlots(6, (19,)).free(one)


def test_slots_are_poisoned_after_three_host_deaths() -> None:
    deaths = [
        OwnerCrash("web-1", 100.0, ((0, 1000),)),
        OwnerCrash("web-2", 110.0, ((500, 600), (2000, 9000))),
        OwnerCrash("web-2", 115.0, ((550, 600),)),
        OwnerCrash("web-3", 120.0, ((590, 2100),)),
    ]
    assert poisoned_slots(deaths, 3) == frozenset(range(590, 600))
    assert poisoned_slots(deaths, 4) == frozenset()
    assert poisoned_slots(recent(deaths, 205.0, 100.0), 3) == frozenset()
