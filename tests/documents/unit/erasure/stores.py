"""Writes to, and looks into, the store of a simulated node."""

from itertools import count

from agent.documents.engine.jobs import Phase
from agent.documents.erasure import records, sweeper
from agent.documents.hooks import StorageHooks
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.replication.core.partitions import partition_of

OWN = DocumentKey("chats", "ann/1")
HOME = partition_of("ann")
LOG = ("messages",)
STEPS_MAX = 200


def name_in(partition, prefix="room"):
    names = (f"{prefix}{number}" for number in count())
    return next(name for name in names if partition_of(name) == partition)


TAVERN = DocumentKey("chats", name_in(HOME, "tavern"))
"""A shared document in the partition of `ann`."""


class Index(StorageHooks):
    """An application's index, which has some segments to drop."""

    def __init__(self, segments):
        self.segments = segments

    def drop_derived(self, replica, key):
        found = self.segments > 0
        self.segments -= found
        return found


def run(node, job, phase=Phase.WRITE):
    """Like `Node.transact`, but a failure is not mistaken for None."""
    (result,) = node.transact(lambda: [job()], phase)
    return result


def setting(field, value):
    return lambda editor: editor.set((field,), value)


def put(node, key, subject="", **fields):
    def edit(editor):
        for field, value in fields.items():
            editor.set((field,), value)

    assert node.write(key, edit, subject=subject)


def put_each(node, keys, subject="", value="secret"):
    run(node, lambda: [node.replica(key).write(key, Write(setting("text", value), subject)) for key in keys])


def append(node, key, values, subject="", path=LOG):
    def edit(editor):
        for value in values:
            editor.append(path, value)

    assert node.write(key, edit, subject=subject, unlimited=True)


def request_erasure(node, subject="ann", partition=HOME, key=""):
    others = node.replicator.roster.active()
    run(node, lambda: records.request_erasure(node.store.replica(partition), subject, others, key))


def step(node):
    run(node, lambda: sweeper.step(node.store))


def finish(node, measure=lambda: 0):
    """Take the remaining steps of all removals. Returns by how much each has changed the measure."""
    changes = []
    while node.store.has_removals:
        assert len(changes) < STEPS_MAX
        before = measure()
        step(node)
        changes.append(abs(measure() - before))
    return changes


def erase(node, subject="ann", partition=HOME):
    request_erasure(node, subject, partition)
    finish(node)


def count_rows(node, table, containing="secret"):
    """`table` is `entries` or `changes`."""
    replica = node.store.replica(HOME)
    ((rows,),) = node.database.query(replica.sql(f"SELECT count(*) FROM ${table} WHERE instr(data, ?)"), containing.encode())
    return rows


def damage(node, containing):
    """Make the entries with this text undecodable."""
    node.database.query("UPDATE partition_entries SET data = x'c1' || ? WHERE instr(data, ?)", containing, containing.encode())
    node.database.query("UPDATE partition_entries SET data = CAST(data AS BLOB)")
    node.store.documents.clear()
    node.world.expects_failures = True


def restart(node):
    node.world.crash(node.name)
    return node.world.start(node.name)
