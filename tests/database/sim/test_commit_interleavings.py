"""Runs the router's commit and its commit-order rule against modelled shards, in every interleaving of two transactions.

Each transaction increments counters, and each counter is protected by a lock on another shard. No increment may be lost.
"""

import copy
import itertools
import json
import re
import types
from dataclasses import dataclass, field

import pytest

from agent.database import commit, commit_order
from agent.database.postgres import wire
from agent.database.sql import two_phase
from agent.database.sql.shard_map import Shard, ShardMap

MAP = ShardMap(id="db", shards={name: Shard(number, "") for number, name in enumerate("abc", 1)})


@dataclass
class Model:
    """The shards. A transaction's writes become visible on a shard, and its locks there are released, when that shard commits."""

    counters: dict = field(default_factory=dict)
    locks: dict = field(default_factory=dict)
    uncommitted: dict = field(default_factory=dict)
    prepared: dict = field(default_factory=dict)

    def is_blocked(self, client, shard, sql):
        return sql.startswith("lock") and self.locks.get((shard, sql), client) != client

    def run(self, client, shard, sql):
        words = sql.split()
        if sql.startswith("lock"):
            self.locks[shard, sql] = client
        elif words[0] == "read":
            return self.counters.get((shard, words[1]), 0)
        elif words[0] == "write":
            self.uncommitted[client, shard, words[1]] = int(words[2])
        elif "xact_id_if_assigned" in sql:
            has_row_lock = self.locks.get((shard, "lock row")) == client
            return has_row_lock or any(write[:2] == (client, shard) for write in self.uncommitted)
        elif "PREPARE TRANSACTION" in sql:
            self.prepared[client, shard] = re.search("'(.*)'", sql)[1]
        elif "pg_prepared_xacts" in sql:
            return json.dumps(sorted(name for (_, place), name in self.prepared.items() if place == shard))
        elif words[0] == "COMMIT":
            self._commit(client, shard)
        return None

    def _commit(self, client, shard):
        self.prepared.pop((client, shard), None)
        self.locks = {lock: holder for lock, holder in self.locks.items() if (holder, lock[0]) != (client, shard)}
        for write in [write for write in self.uncommitted if write[:2] == (client, shard)]:
            self.counters[write[1:]] = self.uncommitted.pop(write)


class Connection:
    """Hands each statement to the scheduler."""

    status, synced, closed, can_prepare, has_written = wire.IN_TRANSACTION, True, False, True, False

    def __init__(self, shard):
        self.shard = shard

    @types.coroutine
    def execute(self, sql):
        return (yield self.shard, sql.decode())

    query = execute


async def transaction(increments, lock, decider, follows_rule):
    joined = {}
    order = commit_order.CommitOrder(1, None)

    async def run(shard, sql):
        server = joined.setdefault(shard, Connection(shard))
        if follows_rule:
            await order.before_statement([server], list(joined.values()), MAP)
        server.has_written |= not sql.startswith("read")
        return await server.execute(sql.encode())

    for lock_shard, counter_shard in increments:
        await run(lock_shard, lock)
        value = await run(counter_shard, f"read {lock_shard}")
        await run(counter_shard, f"write {lock_shard} {value + 1}")
    await commit.Commit(list(joined.values()), MAP, False).run(decider, False)


def next_statement(program, results):
    """Replay a transaction up to its next statement; None at its end."""
    running = transaction(*program)
    try:
        return [running.send(result) for result in (None, *results)][-1]
    except StopIteration:
        return None
    finally:
        running.close()


def final_counters(programs):
    """The counters at the end of every interleaving."""
    outcomes, seen = set(), set()
    pending = [(Model(), ((), ()))]
    while pending:
        model, histories = pending.pop()
        if histories in seen:
            continue
        seen.add(histories)
        statements = [next_statement(program, history) for program, history in zip(programs, histories, strict=True)]
        if statements == [None, None]:
            outcomes.add(tuple(sorted(model.counters.items())))
        for client, statement in enumerate(statements):
            if statement is None or model.is_blocked(client, *statement):
                continue
            after = copy.deepcopy(model)
            result = after.run(client, *statement)
            polls_again = "pg_prepared_xacts" in statement[1] and result != "[]" and histories[client][-2:] == (result, result)
            if not polls_again:
                extended = tuple((*history, result) if number == client else history for number, history in enumerate(histories))
                pending.append((after, extended))
    return outcomes


@pytest.fixture(autouse=True)
def without_event_loop(monkeypatch):
    async def in_turn(work):
        return [await step for step in work]

    async def no_delay(seconds):
        pass

    monkeypatch.setattr(commit, "together", in_turn)
    monkeypatch.setattr(commit_order, "asyncio", types.SimpleNamespace(sleep=no_delay))
    monkeypatch.setattr(commit_order, "monotonic", lambda: 0)
    monkeypatch.setattr(two_phase, "secrets", types.SimpleNamespace(token_hex=lambda size: "id"))


# Each pair names the shard of a lock, and that of the counter that it protects.
WORKLOADS = [
    (["ab"], ["ab"]),
    (["ab", "ba"], ["ab"]),
    (["ab", "ba"], ["ba"]),
    (["ab", "ba"], ["ab", "ba"]),
    (["ab", "cb"], ["cb"]),
    (["ab", "bc", "ca"], ["bc"]),
]


@pytest.mark.parametrize("lock", ["lock row", "lock advisory"])
@pytest.mark.parametrize(("first", "second"), WORKLOADS)
def test_no_interleaving_loses_an_increment(first, second, lock):
    expected = tuple(sorted(((pair[1], pair[0]), (first + second).count(pair)) for pair in {*first, *second}))
    for deciders in itertools.product(["", "a", "b"], repeat=2):
        programs = [(increments, lock, decider, True) for increments, decider in zip((first, second), deciders, strict=True)]
        assert final_counters(programs) == {expected}, deciders


@pytest.mark.parametrize(("decider", "second"), [("a", ["ab"]), ("b", ["ba"])])
def test_without_the_rule_either_commit_order_loses_one(decider, second):
    assert len(final_counters([(["ab", "ba"], "lock row", decider, False), (second, "lock row", "", False)])) > 1
