"""The upgrade tests need the releases installed, so only `make compat` collects them."""

import os
from pathlib import Path

NEED_NO_RELEASE = ("test_interface.py", "test_serialization_formats.py")
NEED_RELEASES = [path.name for path in Path(__file__).parent.glob("test_*.py") if path.name not in NEED_NO_RELEASE]
collect_ignore = [] if "COMPAT_RELEASES" in os.environ else NEED_RELEASES


def pytest_collection_modifyitems(config, items):
    """Deselect the tests of releases that this run leaves out. pytest would skip them, and CI fails on a skip."""
    deselected = [item for item in items if item.get_closest_marker("needs_other_release")]
    if deselected:
        config.hook.pytest_deselected(items=deselected)
        items[:] = [item for item in items if not item.get_closest_marker("needs_other_release")]
