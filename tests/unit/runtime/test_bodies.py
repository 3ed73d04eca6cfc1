"""Parsing hostile request bodies."""

import asyncio
import gc
import sys
from types import SimpleNamespace

import pytest

from agent.runtime.bodies import read_json


def test_deep_nesting_is_rejected_without_running_gc() -> None:
    async def text() -> str:
        return "[" * 60_000

    during: set[str] = set()

    def watch(phase: str, info: dict[str, int]) -> None:
        during.add(sys._getframe(1).f_code.co_name)

    known = gc.get_threshold()
    gc.callbacks.append(watch)
    gc.set_threshold(1)
    try:
        with pytest.raises(ValueError, match="nested too deeply"):
            asyncio.run(read_json(SimpleNamespace(text=text)))  # type: ignore[arg-type] # all that is asked of it
        assert gc.isenabled()
    finally:
        gc.set_threshold(*known)
        gc.callbacks.remove(watch)
    assert during and "raw_decode" not in during  # json's, around its parser in C
