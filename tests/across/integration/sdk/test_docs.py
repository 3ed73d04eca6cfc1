"""The SDK page's examples run against an API and an agent."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import pilotfish
from agent.cache.objects import endpoints
from agent.cache.objects.api import ObjectsApi
from agent.cache.objects.core.config import ObjectsConfig
from agent.cache.objects.service import ObjectService
from tests.harness.agent import AgentProcess
from tests.harness.state.sidecar import StateThread

ROOT = Path(__file__).resolve().parents[4]
PAGE = (ROOT / "docs" / "guides" / "sdk.md").read_text(encoding="utf-8")
EXAMPLES = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)


@pytest.fixture(scope="module")
def environment() -> Iterator[dict[str, str]]:
    with StateThread() as state, AgentProcess({"services": {}}) as agent:
        state.run(with_objects(state))
        yield {**os.environ, "PILOTFISH_API": state.address, "PILOTFISH_ADMIN": "{}:{}".format(*agent.admin), "PYTHONPATH": str(ROOT)}


async def with_objects(state: StateThread) -> None:
    service = ObjectService(ObjectsConfig(), [], "local", "docs.1")
    state.server.mount(endpoints.API, ObjectsApi(service, state.server))
    service.start()


@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_an_example_runs(number: int, environment: dict[str, str]) -> None:
    ran = subprocess.run(
        [sys.executable, "-W", "error", "-c", EXAMPLES[number]], env=environment, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stderr
    assert ran.stdout and not ran.stderr


def test_every_error_is_documented() -> None:
    for name in pilotfish.__all__:
        kind = getattr(pilotfish, name)
        if isinstance(kind, type) and issubclass(kind, Exception):
            assert f"`{name}`" in PAGE, name
