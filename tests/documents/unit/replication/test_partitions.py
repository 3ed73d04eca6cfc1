"""Every agent, of any release, must compute the same partitions, origins, owners and servers."""

from collections import Counter
from random import Random

import pytest

from agent.documents.replication.core.partitions import (
    PARTITIONS,
    assign,
    origin_of,
    partition_of,
    partition_of_origin,
    place,
    qualify,
    rank,
    rebalance,
    unapplied,
)
from tests.documents.unit.replication.builders import clock

REPLICA = "0123456789ab"


def test_document_stays_in_the_partition_of_its_first_segment():
    assert [partition_of(name) for name in ("mira", "mira/memories", "mira/a/b", "日本")] == [23, 23, 23, 12]


def test_origin_names_its_partition():
    assert origin_of(REPLICA, 26) == "0123456789ab1a"
    assert [partition_of_origin(origin_of(REPLICA, number)) for number in range(PARTITIONS)] == list(range(PARTITIONS))


@pytest.mark.parametrize("origin", ["a", REPLICA, REPLICA + "1", REPLICA + "123"])
def test_origin_of_another_length_names_no_partition(origin):
    assert partition_of_origin(origin) is None


def test_only_unpartitioned_origins_are_qualified():
    version = {REPLICA: 4, origin_of(REPLICA, 3): 5, "a": 6}
    assert qualify(version, 3) == {f"{REPLICA}.3": 4, origin_of(REPLICA, 3): 5, "a.3": 6}


@pytest.mark.parametrize(("sequence", "is_missing"), [(1, False), (2, False), (3, True)])
@pytest.mark.parametrize("partition", [0, 1, 5, 31])
def test_session_waits_only_for_the_partition_of_its_origin(partition, sequence, is_missing):
    origin = origin_of(REPLICA, partition)
    applied = [{}] * PARTITIONS
    applied[partition] = {"notes": clock(**{origin: 2})}
    assert unapplied(applied, "notes", {origin: sequence}) == ({origin: sequence} if is_missing else {})


def test_session_of_an_unpartitioned_origin_waits_for_every_partition():
    applied = [{"notes": clock(**{REPLICA: 1})}] * PARTITIONS
    assert unapplied(applied, "notes", {REPLICA: 1}) == {}
    applied[-1] = {}
    assert unapplied(applied, "notes", {REPLICA: 1}) == {REPLICA: 1}


def test_partitions_have_no_owner_without_agents():
    assert assign(frozenset()) == ("",) * PARTITIONS


@pytest.mark.parametrize("count", [1, 2, 3, 5, 7, 8, 11, 31, 32, 40])
def test_loads_of_agents_differ_by_at_most_one(count):
    agents = frozenset(f"eu/{number}" for number in range(count))
    loads = Counter(assign(agents))
    assert loads.keys() <= agents
    assert loads.total() == PARTITIONS
    assert max(loads.values()) - min(loads[agent] for agent in agents) <= 1


def test_agents_of_all_releases_choose_the_same_owners():
    assert rank("eu/1", 0).hex() == "b083ab89b9edd6b8"
    assert "".join(assign(frozenset("abcde"))) == "cbbabaedadbaabececdedcdcbaeabdce"


def count_moves(before, after):
    return sum(old != new for old, new in zip(before, after, strict=True))


@pytest.mark.parametrize(("count", "moves_max"), [(2, 64), (8, 76), (16, 66), (32, 64)])
def test_a_rolling_restart_moves_few_partitions_of_the_other_owners(count, moves_max):
    names = [f"eu/pilotfish-platform-{number}" for number in range(count)]
    agents = frozenset(names)
    owners = [""] * PARTITIONS
    for started in range(count):
        owners = rebalance(owners, frozenset(names[: started + 1]))
    moves = 0
    for name in names:
        without = rebalance(owners, agents - {name})
        moves += count_moves(owners, without)
        owners = rebalance(without, agents)
        moves += count_moves(without, owners)
        assert name not in without
        assert Counter(owners) == dict.fromkeys(names, PARTITIONS // count)
    assert 2 * PARTITIONS <= moves <= moves_max


@pytest.mark.parametrize("seed", range(20))
def test_owners_that_act_in_any_order_reach_even_loads_also_beside_the_last_release(seed):
    random = Random(seed)
    names = [f"eu/{number}" for number in range(random.randint(1, 40))]
    agents = frozenset(names)
    of_last_release = random.sample(names, random.choice([0, len(names) // 2]))
    owners = random.choices([*names, "", "eu/gone"], k=PARTITIONS)
    moves = Counter()
    for _ in range(PARTITIONS):
        for name in random.sample(names, len(names)):
            wanted = assign(agents) if name in of_last_release else rebalance(owners, agents)
            for number, (holder, owner) in enumerate(zip(owners, wanted, strict=True)):
                may_move = holder == name or (holder not in agents and owner == name)
                if may_move and holder != owner:
                    owners[number] = owner
                    moves[number] += 1
    assert rebalance(owners, agents) == owners
    assert set(owners) <= agents
    assert max(map(owners.count, names)) - min(map(owners.count, names)) <= 1
    assert set(moves.values()) == {1}


def test_no_agent_keeps_a_partition_once_none_accepts_any():
    assert rebalance(["eu/1"] * PARTITIONS, frozenset()) == [""] * PARTITIONS


@pytest.mark.parametrize("servers", range(2, 9))
def test_new_server_takes_an_even_share_and_nothing_else_moves(servers):
    before, after = place(servers - 1), place(servers)
    loads = [after.count(server) for server in range(servers)]
    assert all(new in (old, servers - 1) for old, new in zip(before, after, strict=True))
    assert sum(loads) == PARTITIONS
    assert max(loads) - min(loads) <= 1


def test_agents_of_all_releases_choose_the_same_servers():
    assert place(1) == (0,) * PARTITIONS
    assert "".join(map(str, place(3))) == "22222111111111112222200000000000"
