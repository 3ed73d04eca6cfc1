"""What several contracts are tested on."""

from collections.abc import Iterator

import pytest

from tests.harness.state.sidecar import StateThread


@pytest.fixture
def state() -> Iterator[StateThread]:
    with StateThread() as running:
        yield running
