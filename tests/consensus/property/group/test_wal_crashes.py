"""After any crash, the WAL has every acknowledged entry in order, and nothing that was never written."""

from collections.abc import Callable
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from agent.consensus.wal.core.disk import Remove, Rename, Sync, SyncFolder, Truncate, Write
from agent.consensus.wal.core.errors import WalCorrupt
from agent.consensus.wal.core.opening import OpenedLog
from tests.consensus.property.group.wal_model import RandomWriter
from tests.harness.budget import examples
from tests.simulators.folder import PowerLoss, SimFolder

Op = Write | Truncate | Sync | SyncFolder | Rename | Remove


@settings(max_examples=examples(400))
@example(seed=95_689_806_988, crashes=[67, 69, 69, 24])  # power fails while segments from before a log reset are deleted
@given(seed=st.integers(0, 2**48), crashes=st.lists(st.integers(0, 90), min_size=1, max_size=4))
def test_stored_entries_survive_every_crash(seed: int, crashes: list[int]) -> None:
    lead(RandomWriter(Random(seed)), crashes)


def lead(life: RandomWriter, crashes: list[int]) -> None:
    """Run a workload that crashes after each given number of disk operations."""
    created = False
    for steps in crashes:
        try:
            opened = life.open(steps)
            check(life, opened, created)
            life.adopt(opened)
            created = True
            life.live(60)
        except PowerLoss:
            pass
        life.disk.crash()
    check(life, life.open(None), created)


def check(life: RandomWriter, opened: OpenedLog, created: bool) -> None:
    possible = [life.surely, *life.perhaps]
    if created:
        assert opened.me == life.me
        assert opened.recovered in [model.expected() for model in possible]
    else:
        assert opened.recovered.entries == () and opened.recovered.snapshot.index == life.bootstrapped


def without_sync(op: Op) -> Op | None:
    return Write(op.name, op.offset, op.data, sync=False) if isinstance(op, Write) else op


def without_folder_sync(op: Op) -> Op | None:
    return None if isinstance(op, SyncFolder) else op


def without_cutting_off(op: Op) -> Op | None:
    return None if isinstance(op, Truncate) else op


@pytest.mark.parametrize("broken", [without_sync, without_folder_sync, without_cutting_off])
def test_broken_log_implementation_is_caught(monkeypatch: pytest.MonkeyPatch, broken: Callable[[Op], Op | None]) -> None:
    whole = SimFolder.run

    def run(folder: SimFolder, op: Op) -> None:
        changed = broken(op)
        if changed is not None:
            whole(folder, changed)

    monkeypatch.setattr(SimFolder, "run", run)
    random = Random(1)
    for _ in range(300):
        try:
            lead(RandomWriter(Random(random.randrange(2**32))), [random.randrange(100) for _ in range(4)])
        except AssertionError, WalCorrupt, FileNotFoundError:
            return
    raise AssertionError("nobody noticed")
