"""Reads a page's commands from the manual, and runs them in a reader's shell."""

import re

from tests.harness.agent import ROOT
from tests.harness.tutorial import Step


def commands(page, heading):
    """The console commands of a section, with their here-documents."""
    section = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    blocks = re.findall(r"(?ms)^```console\n(.*?)^```", section)
    found = [Step(command.strip(), "") for block in blocks for command in re.split(r"(?m)^\$ ", block)[1:]]
    assert found, heading
    return found


def follow(shell, heading, page="getting-started/production.md"):
    for step in commands(page, heading):
        shell.run(step)
