"""The working tree keeps every public name of each release."""

from collections import defaultdict

from tests.compat.builds import CURRENT
from tests.compat.interface import SNAPSHOTS, breaking_changes, collect, load_snapshot


def test_released_interfaces_are_kept():
    releases = {path.stem: load_snapshot(path.stem) for path in SNAPSHOTS.iterdir()}
    exports = defaultdict(list)
    for released in releases.values():
        for owner, names in released.items():
            if owner.startswith("module "):
                exports[owner.removeprefix("module ")] += names
    current = collect(CURRENT, exports)
    changes = [f"{version}: {change}" for version, released in releases.items() for change in breaking_changes(released, current)]
    assert not changes, "\n".join(changes)


def test_only_removals_and_new_requirements_break():
    old = {"module m": {"f", "g", "gone"}, "python m.f()": {"a", "a!"}}
    new = {"module m": {"f", "g", "h"}, "python m.f()": {"a", "b"}, "python m.g()": {"c", "c!"}, "python m.h()": {"d", "d!"}}
    assert breaking_changes(old, new) == ["now required: python m.g() c", "removed: module m gone"]
