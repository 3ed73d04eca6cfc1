"""Entries that agents write automatically must be readable by earlier builds during a rolling upgrade."""

import asyncio
import json

import pytest

from agent.consensus.machine.commands import Tick
from agent.consensus.machine.envelope import encode_command, unseal
from agent.consensus.replica.log import COMMAND
from agent.consensus.wal.store import Wal
from agent.runtime.log import Logger
from tests.harness.consensus.group import Group

pytestmark = pytest.mark.xdist_group("consensus")


def test_new_log_is_readable_by_earlier_builds() -> None:
    """An unknown command stops a member, and two stopped members stop the group."""
    with Group("a", "b") as group:
        group.leader()
        group.agents["a"].stop()
        folder = group.folders / "a" / "main"
        standing = json.loads((folder / "standing.json").read_bytes())
        wal, found = Wal.open(folder / "wal", f"main/{standing['group_id']:x}", lambda: 0, Logger("error"))
        asyncio.run(wal.close())
        assert found.snapshot.size, "the group begins from a state that says beyond which number it gives its own"
        commands = {bytes(unseal(entry.data).command) for entry in found.entries if entry.kind == COMMAND}
        assert commands <= {encode_command(Tick())}
