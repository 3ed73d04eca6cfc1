"""Fixtures shared by the contract tests."""

from collections.abc import Iterator

import pytest

from tests.harness.state.sidecar import StateThread


@pytest.fixture
def state() -> Iterator[StateThread]:
    with StateThread() as running:
        yield running
