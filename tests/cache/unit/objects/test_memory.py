"""The object store's reported size matches real process memory."""

import json
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT

SIZE = 16 * 1024 * 1024


@pytest.mark.slow
@pytest.mark.parametrize(("value", "tags"), [(100, 0), (20_000, 0), (0, 2)], ids=["small values", "larger values", "no values, tags"])
def test_reported_size_matches_process_memory(value: int, tags: int) -> None:
    command = [sys.executable, "-m", "tests.cache.unit.objects.fill_objects", *map(str, (SIZE, value, tags))]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=100)
    report = json.loads(result.stdout)
    assert report["counted"] <= SIZE
    assert 0.86 <= report["grown"] / report["counted"] <= 1.14, report
