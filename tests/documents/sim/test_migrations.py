"""A store of format 1 is converted when it opens, and loses nothing however that is interrupted."""

from contextlib import closing
from itertools import count

import pytest

from agent.backup import store_reader
from agent.documents.engine.jobs import Job, Phase
from agent.documents.migrations import migration, single_log
from agent.documents.storage import formats
from agent.documents.storage.database import StorageError
from agent.documents.storage.sqlite import FILE_NAME
from agent.documents.store import JOINING
from pilotfish import Update
from tests.documents.sim.world import Node, SimulatedDatabase, World
from tests.harness.documents.single_log import REPLICA, SingleLog, save_key, save_update, save_value

SAVES = 7


@pytest.fixture
def world(tmp_path, monkeypatch):
    """Each transaction copies three documents and two changes. The agents of `us` share a database."""
    monkeypatch.setattr(migration, "TRANSACTION_S", 0.0)
    monkeypatch.setattr(single_log, "STEP_DOCUMENTS", 3)
    monkeypatch.setattr(single_log, "STEP_CHANGES", 2)
    with World(tmp_path, shared=("us",)) as world:
        yield world


@pytest.fixture
def old_store(world):
    databases = []

    def create(name, **options):
        databases.append(SimulatedDatabase(world, name))
        return SingleLog(databases[-1], saves=SAVES, region=databases[-1].region, **options)

    yield create
    for database in databases:
        database.close()


def begin(world, name):
    world.nodes[name] = Node(world, name)
    return world.nodes[name]


def step(node):
    return node.engine.transact([Job(lambda: None, Phase.READ)])


def finish(node):
    for _ in range(100):
        if step(node).state is not None:
            node.tick()
            return node
        node.world.now += 0.25
    pytest.fail("the migration never ends")


def assert_intact(node):
    assert [node.read(save_key(number)) for number in range(SAVES)] == [save_value(number) for number in range(SAVES)]
    for number in range(SAVES):
        node.write(save_key(number), save_update(number), request=f"request-{number}")
        assert node.read(save_key(number)) == save_value(number), "the idempotency key still holds"
    assert node.store.id == REPLICA
    assert all(clocks["saves"].seen == {REPLICA: SAVES} for clocks in node.store.applied())


def dump(database):
    return list(database._connection.iterdump())


def test_new_store_has_the_current_format(world):
    node = world.start("eu/1")
    assert node.database.query("SELECT format FROM replica") == [(formats.NUMBER,)]
    assert single_log.UPGRADE not in node.store.flags


def test_requests_fail_with_the_progress_until_the_store_is_converted(world, old_store):
    old_store("eu/1")
    node = begin(world, "eu/1")
    outcomes = [step(node) for _ in range(3)]
    assert [outcome.migrated for outcome in outcomes] == [0.357, 0.714, 0.929]
    assert {outcome.results[0].code for outcome in outcomes} == {"catching_up"}
    assert node.engine.idle_s == 0.0
    assert_intact(finish(node))
    assert single_log.UPGRADE in node.store.flags and not node.database.has_table("entries")


@pytest.mark.parametrize("flags", [(), ("upgrade",), ("undecided", "index saves")])
def test_kill_before_any_statement_loses_nothing(world, old_store, flags):
    """Each attempt at a step comes one statement further, until the step commits."""
    old_store("eu/1", flags=flags)
    kills = limit = 0
    while True:
        node = begin(world, "eu/1")
        statements = count()
        query = node.database.query

        def query_until_killed(statement, *parameters, query=query, statements=statements, limit=limit):
            if next(statements) >= limit:
                raise StorageError("killed")
            return query(statement, *parameters)

        node.database.query = query_until_killed
        outcome = step(node)
        world.crash("eu/1")
        if outcome.state is not None:
            break
        kills += bool(outcome.error)
        limit = limit + 1 if outcome.error else 0
        with store_reader.of_file(node.database.folder / FILE_NAME) as reader:
            assert reader.inventory().documents == {"saves": SAVES}, "a backup can be read at any point"
    assert kills > 100
    node = finish(begin(world, "eu/1"))
    assert_intact(node)
    assert (single_log.UPGRADE in node.store.flags) is ("undecided" not in flags)
    assert not node.store.flags.keys() & {"undecided", "index saves"}


@pytest.mark.parametrize("steps", range(1, 4))
def test_writes_of_an_earlier_release_between_two_steps_are_kept(world, old_store, steps):
    old = old_store("eu/1")
    node = begin(world, "eu/1")
    for _ in range(steps):
        step(node)
    world.crash("eu/1")
    old.write(save_key(0), Update().remove("log").set("n", "later"))
    assert finish(begin(world, "eu/1")).read(save_key(0)) == {"n": "later", "count": 1}


def test_damaged_rows_fail_only_their_document(world, old_store):
    old = old_store("eu/1")
    old.database.query("UPDATE entries SET data = x'c1' WHERE document = '0' AND item = 0")
    old.database.query("UPDATE changes SET data = x'c1' WHERE document = '1'")
    world.expects_failures = True
    node = finish(begin(world, "eu/1"))
    assert [node.read(save_key(number)) for number in range(3)] == [None, save_value(1), save_value(2)]
    assert node.database.query("SELECT document FROM partition_entries WHERE data = x'c1'") == [("0",)]


def test_converted_store_fills_a_new_replica(world, old_store):
    old_store("eu/1")
    eu = finish(begin(world, "eu/1"))
    new = world.start("ap/1", joining=True)
    world.run(5)
    assert new.rows() == eu.rows() and JOINING not in new.store.flags


def test_nothing_changes_before_the_peers_are_known(world, old_store):
    old = old_store("eu/1")
    before = dump(old.database)
    node = begin(world, "eu/1")
    node.engine.migration.may_begin = False
    assert step(node).migrated == 0.0 and node.engine.idle_s > 0
    assert dump(old.database) == before


@pytest.mark.parametrize("silent_s", [0.2, 3 + 1], ids=["holder", "successor"])
def test_database_with_a_running_agent_is_refused_and_unchanged(world, old_store, silent_s):
    old = old_store("us/old")
    old.renew_lease()
    node = begin(world, "us/1")
    step(node)
    world.now += silent_s
    assert step(node).migrated == 0.0
    old.renew_lease()
    before = dump(old.database)
    outcome = step(node)
    assert outcome.is_refused and "need `cluster`" in outcome.error
    assert dump(old.database) == before and not old.database.has_table("positions")


def test_agents_convert_a_shared_database_together_once_its_lease_has_ended(world, old_store):
    old_store("us/old").renew_lease()
    first, second = begin(world, "us/1"), begin(world, "us/2")
    began = world.now
    while all(step(node).state is None for node in (first, second)):
        world.now += 0.25
    assert world.now - began > 3 + migration.TAKEOVER_S
    world.crash("us/2")
    assert_intact(finish(first))


@pytest.mark.parametrize("number", [2, 502])
def test_opening_keeps_out_the_releases_that_cannot_read_an_archive(world, number):
    world.start("eu/1").database.query("UPDATE replica SET format = ?", number)
    world.crash("eu/1")
    with closing(world.start("eu/1").database.clone()) as database:
        assert database.query("SELECT format FROM replica") == [(602,)]
