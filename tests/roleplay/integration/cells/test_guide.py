"""The guide's two cells on a laptop work as written."""

import os
import subprocess
import sys

import pytest

from tests.across.integration.docs.test_examples import DOCS, SECRETS, blocks
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until


@pytest.mark.slow
def test_two_cells_on_a_laptop(tmp_path):
    page, host = DOCS / "guides/cells.md", loopback_address()
    path = tmp_path / "cell.yaml"
    path.write_text(blocks(page, "yaml")[0].replace("127.0.0.1", host).replace('"data/', f'"{tmp_path}/'))
    starts, steps = (block.split("$ ")[1:] for block in blocks(page, "console"))
    second = dict(word.split("=") for word in starts[1].split() if "=" in word)
    environ = {**os.environ, "PILOTFISH_API": f"{host}:15030"}
    with AgentProcess({}, path=path, environ=SECRETS), AgentProcess({}, path=path, environ=SECRETS | second):
        wait_until(lambda: pilotfish("cells", "status", environ=environ).returncode == 0, "the cells to connect")
        subprocess.run([sys.executable, "-c", blocks(page, "python")[0]], env=environ, timeout=60, check=True)
        for step in steps:
            command, _, expected = step.partition("\n")
            assert pilotfish(*command.split()[1:], environ=environ).stdout.endswith(expected)
