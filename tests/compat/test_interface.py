"""The working tree keeps every public name of the release."""

from tests.compat.builds import CURRENT
from tests.compat.interface import breaking_changes, collect, load_snapshot


def test_released_interface_is_kept():
    released = load_snapshot()
    exports = {owner.removeprefix("module "): sorted(names) for owner, names in released.items() if owner.startswith("module ")}
    changes = breaking_changes(released, collect(CURRENT, exports))
    assert not changes, "\n".join(changes)


def test_only_removals_and_new_requirements_break():
    old = {"module m": {"f", "g", "gone"}, "python m.f()": {"a", "a!"}}
    new = {"module m": {"f", "g", "h"}, "python m.f()": {"a", "b"}, "python m.g()": {"c", "c!"}, "python m.h()": {"d", "d!"}}
    assert breaking_changes(old, new) == ["now required: python m.g() c", "removed: module m gone"]
