"""Installs a verified backup for a stopped agent. Every target is checked and staged before any is replaced."""

import asyncio
import os
import socket
import sqlite3
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from agent.backup import migrations
from agent.backup.archive import BackupError
from agent.backup.contents import Contents
from agent.consensus import member_state
from agent.consensus.bootstrap import NUMBERS_PER_S, floor_now
from agent.consensus.hierarchy.bootstrap import id_of
from agent.consensus.hierarchy.core.commands import Regroup
from agent.consensus.hierarchy.core.part import GlobalPart
from agent.consensus.machine.commands import Delete, Put
from agent.consensus.machine.machine import Machine
from agent.consensus.recovery import sole_member, write_group
from agent.consensus.replica.log import Members, Peer
from agent.consensus.state import retired_regions
from agent.consensus.wal.folder import WalInUse, lock, make_folder
from agent.documents.storage import sqlite
from agent.documents.storage.database import Database
from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.shards.assigner import MAPS
from agent.fleet.coordinator.store.factory import is_external, make_store
from agent.fleet.coordinator.store.interfaces import COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, StoreError
from agent.fleet.placement import document
from agent.framework.config import Settings
from agent.roleplay.scenes.documents import HOME_KEY
from agent.roleplay.scenes.subjects import CHECKPOINT, mark_restored
from agent.runtime import scratch
from agent.runtime.atomic_file import sync_directory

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


def advance_state(machine: Machine, created: float) -> None:
    """Prepare a restored state machine to start a new group. Raises BackupError.

    It moves past every revision, fencing token and shard generation issued after the backup.
    """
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


def restore(
    contents: Contents, settings: Settings, *, force: bool, restore_global: bool, prepare_documents: Callable[[Database, Path], None]
) -> list[Path]:
    """Return the directories that hold the data which `force` replaced. Raises BackupError or OSError.

    `prepare_documents` receives the staged store, and the data directory that it will be installed in.
    """
    if restore_global and contents.global_state is None:
        raise BackupError("--global: there is no global state to restore")
    with ExitStack() as cleanup:
        staged: list[_Staging] = []
        if contents.state is not None:
            folder = _state_folder(contents, settings)
            if (folder / member_state.WAL).is_dir():
                try:
                    cleanup.callback(os.close, lock(folder / member_state.WAL))
                except WalInUse:
                    raise BackupError(f"{folder} is in use by a running agent") from None
            staged.append(_Staging(folder, (member_state.WAL, member_state.FILE), cleanup, force=force))
            _write_state(contents, settings, staged[-1].path, restore_global=restore_global)
        if contents.documents is not None:
            if settings.documents is None or not settings.documents.data:
                raise BackupError("the backup has documents: set documents.data, or leave them out with --only")
            folder = Path(settings.documents.data)
            cleanup.enter_context(sqlite.lock(folder))
            staged.append(_Staging(folder, tuple(sqlite.FILE_NAME + suffix for suffix in ("", "-wal", "-shm")), cleanup, force=force))
            sqlite.restore(contents.documents, staged[-1].path)
            _checkpoint(folder / sqlite.FILE_NAME)
            with closing(sqlite.SqliteDatabase(staged[-1].path, "", read_only=True)) as database:  # no lock or reserve
                prepare_documents(database, folder)
                database.execute("UPDATE @replica SET location = ''")  # the agent takes an ID of its own
        if contents.coordinator is not None:
            if settings.coordinator is None or not is_external(settings.coordinator.store):
                raise BackupError("the backup has an external store: set coordinator.store.endpoints, or leave it out with --only")
            values = {
                entry.key: advance_shard_map(entry.value, contents.manifest.created) if entry.key.startswith(MAPS) else entry.value
                for entry in contents.coordinator
            }
            asyncio.run(_write_coordinator(values, settings.coordinator.store))
        return [replaced for staging in staged if (replaced := staging.install())]


def _checkpoint(store: Path) -> None:
    """Empty a store's write-ahead log if it can be read, so that one rename moves all its data."""
    with suppress(sqlite3.Error), closing(sqlite3.connect(f"{store.resolve().as_uri()}?mode=rw", uri=True)) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")


class _Staging:
    """New versions of some entries of a data directory, built in `path` on the same file system."""

    def __init__(self, folder: Path, names: tuple[str, ...], cleanup: ExitStack, *, force: bool) -> None:
        self._folder = folder
        self._names = names
        self._existing = [name for name in names if (folder / name).exists()]
        if self._existing and not force:
            raise BackupError(f"{folder} already has data: --force moves it aside")
        make_folder(folder)
        migrations.remove_former_staging(folder)
        self.path = cleanup.enter_context(scratch.directory(folder))

    def install(self) -> Path | None:
        replaced = None
        if self._existing:
            replaced = Path(tempfile.mkdtemp(dir=self._folder, prefix=time.strftime(f"{sqlite.REPLACED_PREFIX}%Y%m%d-")))
            for name in reversed(self._names):  # reading a SQLite file may have added its side files
                if (self._folder / name).exists():
                    (self._folder / name).rename(replaced / name)
        for name in self._names:
            if (self.path / name).exists():
                (self.path / name).rename(self._folder / name)
        sync_directory(self._folder)
        sync_directory(self._folder.parent)
        return replaced


def _state_folder(contents: Contents, settings: Settings) -> Path:
    config, manifest = settings.consensus, contents.manifest
    if config is None or not config.data or config.role != "voter":
        raise BackupError("the backup has replicated state: use a voter with consensus.data, or leave it out with --only")
    group = config.group_in(settings.agent.region)
    if group != manifest.group:
        raise BackupError(f"the backup is of the group {manifest.group!r}, but the configuration is for {group!r}")
    return Path(config.data, group)


def _write_state(contents: Contents, settings: Settings, folder: Path, *, restore_global: bool) -> None:
    machine, manifest = contents.state, contents.manifest
    assert machine is not None and settings.cluster is not None and settings.consensus is not None
    member = sole_member(settings.cluster.name, manifest.group, settings.agent.id or socket.gethostname())
    advance_state(machine, manifest.created)
    term = 1
    if isinstance(part := machine.parts.get("global"), GlobalPart):
        term += part.life  # the global log ignores writes from earlier regional terms
        if restore_global:
            del part.entries[part.applied - part.meta.index :]
            advance_state(part.machine, manifest.created)
            home = part.home = member.group_id
            members = Members(voters=(home,), peers=(Peer(home, settings.agent.region, "", settings.agent.region),))
            part.on_regroup(Regroup(home, members, id_of(settings.cluster.name, settings.consensus.group, members), home))
    write_group(folder, member, machine, max(machine.index, 1), term)


async def _write_coordinator(values: dict[str, bytes], config: CoordinatorStore) -> None:
    """Fill an empty store, or one that an interrupted restore of the same backup left."""
    store = make_store(config, "")
    try:
        for entry in (await store.list(""))[0]:
            if entry.key not in values or (entry.value != values[entry.key] and not entry.key.startswith(MAPS)):
                raise BackupError(f"the coordinator's store has other data under {config.prefix!r}: set an unused coordinator.store.prefix")
        batch: dict[str, bytes] = {}
        batch_size = 0
        for key, value in values.items():
            size = len(key.encode()) + len(value)
            if len(batch) == COMMIT_KEYS_MAX or batch_size + size > COMMIT_BYTES_MAX:
                await store.commit(batch)
                batch, batch_size = {}, 0
            batch[key] = value
            batch_size += size
        if batch:
            await store.commit(batch)
    except StoreError as error:
        raise BackupError(f"the coordinator's store failed: {error}; run the restore again") from None
    finally:
        await store.close()
