"""The table of erased users follows the store."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.subjects import erased_users
from agent.documents.subjects.erased_users import HOLD_S, PARTITION, REMOVAL_S, ErasedUsers
from agent.runtime.api.errors import ApiError
from tests.documents.unit.erasure.stores import request_erasure

KEEP_S = 60.0


def follow(agent):
    async def start():
        table = ErasedUsers(agent.owners, KEEP_S, Mock(error=pytest.fail))
        table.task = asyncio.create_task(table.run())
        await table.loaded.wait()
        return table

    return agent.run(start())


def test_only_earlier_tokens_of_the_user_are_revoked(serve, node):
    agent, world = serve(node), node.world
    table, reported = follow(agent), []
    table.listeners.append(reported.append)
    for _ in range(2):
        issued_at = world.now - 0.01
        assert not table.revokes("ann", issued_at)
        agent.erase("ann")
        agent.wait(1)
        assert table.revokes("ann", issued_at) and not table.revokes("bob", issued_at)
    assert reported == ["ann", "ann"]
    assert follow(agent).revokes("ann", issued_at)


def test_the_table_holds_a_bounded_number_of_recent_erasures(agent, node, monkeypatch):
    monkeypatch.setattr(erased_users, "USERS_MAX", 5)
    monkeypatch.setattr(erased_users, "PAGE_RECORDS", 2)
    running = follow(agent)
    for user in "abcdefg":
        request_erasure(node, user, PARTITION)
    agent.wait(HOLD_S + 1)
    for table in (running, follow(agent)):
        assert [user for user in "abcdefg" if table.revokes(user, 1.0)] == list("cdefg")
    agent.wait(KEEP_S + HOLD_S)
    assert not running.revokes("g", 1.0) and not follow(agent).revokes("g", 1.0)


def test_it_catches_up_after_a_failure(agent):
    agent.erase("ann")
    agent.owners.errors = {"erasures.follow": ApiError(503, "storage_unavailable", "")}
    table = follow(agent)
    assert not table.revokes("ann", 1.0)
    agent.owners.errors = None
    agent.wait(erased_users.RETRY_S[1] + 1)
    assert table.revokes("ann", 1.0)


@pytest.mark.parametrize(("partitions", "waits"), [(PARTITIONS, False), (PARTITIONS - 1, True)])
def test_the_last_read_waits_a_limited_time_for_every_partition(agent, node, partitions, waits):
    for partition in range(partitions):
        request_erasure(node, "ann", partition)
    agent.run(follow(agent).wait_removed("ann", 1.0))
    assert agent.took_s == pytest.approx(REMOVAL_S if waits else 0, abs=0.2)
