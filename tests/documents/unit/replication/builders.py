"""Protocol values in which a test names only the fields that matter to it."""

from msgspec.structs import replace

from agent.documents.crdt.entries import Change
from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.messages import Progress
from agent.documents.replication.core.roster import KnownReplica


def change(origin, sequence, parents=None, *, collection="notes", document="a"):
    return Change(collection, document, origin, sequence, parents or {}, 0, 0.0, [], [])


def clock(**seen):
    """Of writers that have not seen each other's changes."""
    return CausalClock(seen, dict(seen))


def progress(replica, **fields):
    return replace(Progress(replica, f"agent-{replica}", "ap", replica, 0.0, (1, 0.0), {}, {}, {}, {}), **fields)


def known(replica, *, heard_at=0.0, synced_at=0.0, behind=None, **fields):
    return KnownReplica(progress(replica, **fields), 0.0, heard_at, synced_at, behind or {})
