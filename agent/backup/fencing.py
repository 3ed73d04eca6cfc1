"""Advances restored state past every revision, fencing token and shard generation issued after the backup."""

import time
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from agent.backup.archive import BackupError
from agent.consensus.bootstrap import NUMBERS_PER_S, floor_now
from agent.consensus.machine.commands import Delete, Put
from agent.consensus.machine.machine import Machine
from agent.consensus.state import retired_regions
from agent.fleet.coordinator.shards.assigner import MAPS
from agent.fleet.placement import document
from agent.roleplay.scenes.documents import HOME_KEY
from agent.roleplay.scenes.subjects import CHECKPOINT, mark_restored

SHARD_MAPS: Final = f"data/{MAPS}".encode()
"""Follows the coordinator's configurable key prefix."""
DOCUMENT_VERSIONS: Final = b"pilotfish/documents/"
KEPT: Final = (HOME_KEY, CHECKPOINT, retired_regions.PREFIX)
"""These share the prefix of the documents' versions, but stay valid."""


def floor_after(created: float, highest: int) -> int:
    """An upper bound for a counter that was at `highest` when the backup was created. Raises BackupError."""
    age_s = time.time() - created
    if age_s < 0:
        raise BackupError(f"the backup is dated {-age_s:.0f} s in the future, so fencing tokens could repeat: correct the clock")
    return max(floor_now(), highest + int(age_s * NUMBERS_PER_S)) + 1


def advance_shard_map(value: bytes, created: float) -> bytes:
    shard_map = document.decode(value)
    floor = floor_after(created, shard_map.version)
    return document.encode(replace(shard_map, version=floor, rows=tuple(replace(row, generation=floor) for row in shard_map.rows)))


def advance(machine: Machine, created: float) -> None:
    """Prepare a restored state machine to start a new group. Raises BackupError."""
    machine.kv.rise(floor_after(created, max(machine.revision, machine.shared.fence, machine.leases.last)))
    # These may have passed to other clients since the backup, and a session would execute retried commands twice.
    for lease in sorted({*machine.locks.by_lease, *machine.elections.by_lease, *machine.barriers.by_lease, *machine.sessions.table}):
        machine.leases.end(lease, expired=False)
    for key, record in list(machine.kv.records.items()):
        if key.startswith(KEPT):
            continue
        if key.startswith(DOCUMENT_VERSIONS):  # strong reads would wait forever for writes that no restored replica has
            machine.kv.on_delete(Delete(key))
        elif SHARD_MAPS in key:
            with suppress(document.MapError):  # an application's key with a similar name
                if error := machine.kv.on_put(Put(key, advance_shard_map(record.value, created))).error:
                    raise BackupError(f"cannot update the shard map {key!r}: {error}")
    mark_restored(machine, created)
