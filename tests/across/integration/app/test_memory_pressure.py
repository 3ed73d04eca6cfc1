"""An agent close to its memory limit warns, and frees what it safely can."""

import os
from unittest.mock import Mock

import pytest
import uvloop

from agent.framework.memory_pressure import MemoryPressure
from pilotfish import AsyncSidecar
from tests.harness.access import STATE
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.wait import until, wait_until


def test_warns_once_until_usage_recovers(tmp_path):
    log, statm, states = Mock(), tmp_path / "statm", []
    pressure = MemoryPressure(log, statm)
    pressure.limit_bytes = 100 * os.sysconf("SC_PAGE_SIZE")
    pressure.check()
    for pages in (79, 81, 75, 90, 69, 79):
        statm.write_text(f"999 {pages + 30} 30 0 0 0 0\n")
        pressure.check()
        states.append(pressure.high)
    assert states == [False, True, True, True, False, False]
    assert (log.warning.call_count, log.info.call_count) == (1, 1)


class FakeTable:
    def __init__(self, wanted_bytes):
        self.used_bytes = self.wanted_bytes = wanted_bytes

    def resize(self, bytes_max):
        self.used_bytes = min(self.wanted_bytes, bytes_max)


def test_tables_share_an_eighth_of_the_limit_and_give_way_under_pressure(tmp_path):
    statm, page = tmp_path / "statm", os.sysconf("SC_PAGE_SIZE")
    pressure = MemoryPressure(Mock(), statm)
    pressure.limit_bytes = 800 * page
    tables = [FakeTable(pages * page) for pages in (4, 500, 60)]
    pressure.tables = {"one kind": tables[:1], "another": tables[1:]}

    def pages_at(used_pages):
        statm.write_text(f"999 {used_pages} 0 0 0 0 0\n")
        for _ in range(3):
            pressure.check()
        return [table.used_bytes / page for table in tables]

    assert pages_at(100) == [4, 48, 48]
    assert pages_at(700) == [4, 10.5, 10.5]
    assert pages_at(100) == [4, 48, 48]


@pytest.mark.slow
def test_doctor_names_the_keys_and_idle_rooms_unload(tmp_path):
    async def use(agent):
        async with AsyncSidecar(agent.addresses["api"][0], timeout_s=60) as sidecar, sidecar.rooms.join("busy"):
            for key in "abcd":
                await sidecar.kv.put(key, bytes(512 << 10))
            async with sidecar.rooms.join("idle") as room:
                room.append_text("story", "saved")
                await room.flush()
            await until(lambda: agent.metric("pilotfish_rooms_loaded") == 1)
            report = pilotfish("doctor", "--admin", agent.addresses["admin"], cwd=tmp_path).stdout
            assert "of its 32 MiB memory limit; replicated keys: 2 MiB; loaded rooms: 1" in " ".join(report.split())
            async with sidecar.rooms.join("idle") as room:
                assert room.text("story") == "saved"

    config = {**STATE, "documents": {"data": str(tmp_path / "data")}, "rooms": {"idle": "1h"}}
    with AgentProcess(config, environ={"PILOTFISH_MEMORY_LIMIT": "32MiB"}) as agent:
        assert wait_until(lambda: agent.event("memory_pressure"), "the warning")["limit_bytes"] == 32 << 20
        uvloop.run(use(agent))
