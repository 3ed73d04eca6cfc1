"""The working tree keeps every name that the last release's manual shows, or the upgrade page gives its replacement."""

import tomllib

from tests.across.compat.behaviour.comparison import INTENDED
from tests.across.compat.builds import CURRENT
from tests.across.compat.interface import after_moves, breaking_changes, collect, load_record, recorded_exports, without_upgrade_step
from tests.harness.agent import ROOT


def test_documented_names_are_kept():
    """`make compat` also checks the TypeScript SDK."""
    record = {owner: names for owner, names in after_moves(load_record()).items() if not owner.startswith("typescript ")}
    current = collect(CURRENT, recorded_exports(record), record, typescript=False)
    changes = without_upgrade_step(breaking_changes(record, current))
    assert not changes, "\n".join(changes)


def test_only_removals_and_new_requirements_break():
    old = {"module m": {"f", "g", "gone"}, "python m.f()": {"a", "a!"}}
    new = {"module m": {"f", "g", "h"}, "python m.f()": {"a", "b"}, "python m.g()": {"c", "c!"}, "python m.h()": {"d", "d!"}}
    assert breaking_changes(old, new) == ["now required: python m.g() c", "removed: module m gone"]


def test_the_changelog_has_each_intended_difference_in_behaviour():
    unreleased = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    intended = [line for differences in tomllib.loads(INTENDED.read_text()).values() for line in differences.values()]
    assert [line for line in intended if line not in unreleased] == []
