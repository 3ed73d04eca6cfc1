"""The reserved names in stored data are declared in one module, and do not collide."""

import inspect
import re
from itertools import permutations

import pytest

from agent.documents import stored_names
from tests.harness.agent import ROOT

NAMESPACES = dict(inspect.getmembers(stored_names, inspect.isclass))
PACKAGES = ("documents", "roleplay/chat", "roleplay/rooms", "roleplay/scenes")
UNDECLARED = re.compile(r"""(= |return |\()f?"\\x0[1-9a-f]|Final\S* = "_[a-z]|= \("", "[a-z]|name_hash\(f?"[a-z]""")


@pytest.mark.parametrize("namespace", NAMESPACES)
def test_no_name_starts_with_another(namespace):
    values = [value for name, value in vars(NAMESPACES[namespace]).items() if name.isupper()]
    assert values
    assert [(one, other) for one, other in permutations(values, 2) if one[: len(other)] == other] == []


def test_no_module_declares_a_marker_of_its_own():
    files = [file for package in PACKAGES for file in (ROOT / "agent" / package).rglob("*.py")]
    files.append(ROOT / "agent/roleplay/events.py")
    files = [file for file in files if file.name != "stored_names.py" and file.parent.name != "yjs"]
    lines = [f"{file.name}: {line}" for file in files for line in file.read_text().splitlines()]
    assert list(filter(UNDECLARED.search, lines)) == []
