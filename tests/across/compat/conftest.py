"""The upgrade tests need the last release installed, so only `make compat` and `make test-across` collect them."""

import os
from pathlib import Path

import pytest

from tests.across.compat.builds import last_release

NEED_NO_RELEASE = ("test_interface.py", "test_serialization_formats.py")
NEED_RELEASE = [path.name for path in Path(__file__).parent.glob("test_*.py") if path.name not in NEED_NO_RELEASE]
collect_ignore = [] if "COMPAT_RELEASE" in os.environ else NEED_RELEASE


@pytest.fixture
def release():
    return last_release()
