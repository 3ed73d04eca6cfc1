"""Backups, restores and erasures in any order leave exactly what a model expects. `RESTORE_SEEDS=7,8` selects other runs."""

import os

import pytest

pytest.register_assert_rewrite("tests.documents.integration.restores.scenario")

from tests.documents.integration.restores.deployment import TwoRegions  # noqa: E402
from tests.documents.integration.restores.scenario import Scenario  # noqa: E402

pytestmark = pytest.mark.slow


@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ["sqlite", "postgres", "mixed"])
@pytest.mark.parametrize("seed", os.environ.get("RESTORE_SEEDS", "1").split(","))
def test_exactly_the_expected_data_survives(tmp_path, engine, seed):
    with TwoRegions(tmp_path, engine) as deployment:
        Scenario(deployment, f"{engine} {seed}").run(Scenario.DISASTERS)
