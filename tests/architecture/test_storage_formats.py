"""The rest of the agent asks what a store can do, through `State` or `storage.formats`, and not which format it has."""

import re

from tests.harness.agent import ROOT

STORE = ROOT / "agent" / "documents"
FIRST_FORMAT = (STORE / "replication" / "legacy_wire.py", STORE / "upkeep" / "format_choice.py")
FORMAT_NAME = re.compile(r"\b(UN)?PARTITIONED(_SCHEMA)?\b")
COMPARISON_WITH_NUMBER = re.compile(r"""(state|store)(\.format|\[["']format["']\]) *([=!<>]=|[<>]) *\d""")


def lines_outside_legacy_and_storage(pattern):
    files = (ROOT / "agent").rglob("*.py")
    others = [file for file in files if file.parent not in (STORE / "legacy", STORE / "storage") and file not in FIRST_FORMAT]
    return [(file, line.strip()) for file in others for line in file.read_text().splitlines() if pattern.search(line)]


def test_only_the_partitioned_store_names_its_format():
    found = lines_outside_legacy_and_storage(FORMAT_NAME)
    assert {file for file, _ in found} == {STORE / "partitions" / "store.py"}
    _, *uses = (line for _, line in found)  # the first is the import
    assert uses == ["format = PARTITIONED"]


def test_no_format_is_compared_with_a_number():
    assert lines_outside_legacy_and_storage(COMPARISON_WITH_NUMBER) == []
