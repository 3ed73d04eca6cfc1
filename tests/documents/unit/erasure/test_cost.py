"""What an erasure costs, in SQLite's instructions and compiled statements."""

import sqlite3
from itertools import count

from agent.documents.erasure.scrubbing import scrub_document
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import PARTITIONS
from tests.documents.unit.erasure.stores import HOME, erase, name_in, put, put_each, run

OTHER_CHANGES = 500


def instructions_of(node, work):
    instructions = count()
    node.database._connection.set_progress_handler(lambda: next(instructions) < 0, 1)
    work()
    node.database._connection.set_progress_handler(None, 1)
    return next(instructions)


def erase_user(agent, user):
    put(agent.node, DocumentKey("chats", f"{user}/1"), user, text="secret")
    assert agent.erase(user)["complete"]


def test_cost_does_not_grow_with_earlier_erasures(agent):
    costs = [instructions_of(agent.node, lambda user=f"user{number}": erase_user(agent, user)) for number in range(16)]
    assert min(costs[-3:]) < min(costs[2:5]) + 2 * PARTITIONS


def test_scrubbing_reads_no_changes_of_other_documents(node):
    def scrub():
        erase(node)
        run(node, lambda: scrub_document(node.store.replica(HOME), "ann/1"))

    other = DocumentKey("chats", name_in(HOME))
    put_each(node, [other])
    scrub()
    before = instructions_of(node, scrub)
    put_each(node, [other] * OTHER_CHANGES)
    assert instructions_of(node, scrub) < before + OTHER_CHANGES


def test_statements_of_all_partitions_stay_compiled(agent):
    compiled = []

    def on_compile(action, *_):
        compiled.append(action)
        return sqlite3.SQLITE_OK

    agent.node.database._connection.set_authorizer(on_compile)
    for user in ("ann", "bob", "cid"):
        compiled.clear()
        erase_user(agent, user)
    assert compiled.count(sqlite3.SQLITE_SELECT) < PARTITIONS


def test_young_records_are_not_read_at_every_collection(agent, node):
    costs = []
    for user in ("ann", "bob", "cid"):
        erase_user(agent, user)
        agent.wait(1)
        costs.append(instructions_of(node, lambda: run(node, node.engine.collect)))
    assert costs[2] == costs[1]
