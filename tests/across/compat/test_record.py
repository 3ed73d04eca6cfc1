"""The record of public names matches the last release, and the TypeScript SDK keeps its part of them. Run by `make compat`."""

from collections import defaultdict

import pytest

from tests.across.compat.builds import CURRENT
from tests.across.compat.interface import breaking_changes, documented_interface, load_record, typescript_names, without_upgrade_step

pytestmark = pytest.mark.slow


def test_record_matches_the_release(release):
    assert documented_interface(release) == load_record()


def test_typescript_names_are_kept():
    record = {owner: names for owner, names in load_record().items() if owner.startswith("typescript ")}
    current = defaultdict(set)
    for owner, name in typescript_names(CURRENT):
        current[owner].add(name)
    assert without_upgrade_step(breaking_changes(record, current)) == []
