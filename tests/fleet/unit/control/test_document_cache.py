"""Cached documents are loaded intact or not at all."""

import asyncio
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.fleet.control.client import ControlClient
from agent.fleet.control.document_cache import SUFFIX, DocumentCache, pack, unpack
from agent.runtime.log import Logger
from tests.harness.coordinator.control import agent

LOG = Logger("error")
FILE = pack("shards/web", b"0123456789abcdef", b"who has what")


@given(st.integers(0, len(FILE) - 1), st.integers(1, 255), st.booleans())
def test_corrupt_file_is_ignored(place: int, flip: int, cut: bool) -> None:
    damaged = FILE[:place] if cut else FILE[:place] + bytes([FILE[place] ^ flip]) + FILE[place + 1 :]
    with pytest.raises(ValueError, match="corrupt"):
        unpack(damaged)


def test_agent_starts_from_the_latest_cached_document(tmp_path: Path) -> None:
    async def work() -> None:
        document_cache = DocumentCache(tmp_path / "kept", LOG)
        for body in (b"first", b"second", b"third"):
            document_cache.keep("shards", body[:1], body)
        await document_cache.close()
        heard: list[bytes] = []
        control: ControlClient = agent("one", document_cache=DocumentCache(tmp_path / "kept", LOG))
        control.follow("shards", heard.append)
        control.follow("others", heard.append)
        assert heard == [b"third"]
        assert control.status_json()["from_disk"] == 1
        next((tmp_path / "kept").glob(f"*{SUFFIX}")).write_bytes(b"")
        broken = DocumentCache(tmp_path / "kept", LOG)
        assert broken.read("shards") is None
        assert broken.failures == 1

    asyncio.run(work())


def test_unwritable_directory_is_harmless(tmp_path: Path) -> None:
    async def work() -> None:
        (tmp_path / "file").write_text("no folder")
        document_cache = DocumentCache(tmp_path / "file" / "kept", LOG)
        document_cache.keep("shards", b"", b"first")
        await document_cache.close()
        assert document_cache.read("shards") is None
        assert document_cache.failures >= 2

    asyncio.run(work())
