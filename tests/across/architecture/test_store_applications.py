"""The applications of the document store leave its tables to it. The import linter checks the other direction."""

import re

from tests.harness.agent import ROOT


def test_applications_name_no_table():
    files = [file for package in ("chat", "rooms", "scenes") for file in (ROOT / "agent/roleplay" / package).rglob("*.py")]
    assert files
    files.append(ROOT / "agent/roleplay/events.py")
    assert [file.name for file in files if re.search(r"(FROM|INTO|UPDATE) [$@]", file.read_text())] == []
