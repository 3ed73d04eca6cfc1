"""Moves, restores and erasures in any order leave each text in its owner's cell.

`RESTORE_SEEDS=7,8` and `RESTORE_ENGINES=sqlite` select other runs. The document store's own model test compares the engines.
"""

import os

import pytest

pytest.register_assert_rewrite("tests.documents.integration.restores.scenario", "tests.roleplay.integration.cells.model.scenario")

from tests.roleplay.integration.cells.model.deployment import ThreeCells  # noqa: E402
from tests.roleplay.integration.cells.model.scenario import CellScenario  # noqa: E402

pytestmark = pytest.mark.slow


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("engine", os.environ.get("RESTORE_ENGINES", "postgres").split(","))
@pytest.mark.parametrize("seed", os.environ.get("RESTORE_SEEDS", "1").split(","))
def test_exactly_the_expected_data_survives_in_its_owners_cell(tmp_path, engine, seed):
    with ThreeCells(tmp_path, engine) as deployment:
        CellScenario(deployment, seed).run(CellScenario.DISASTERS)
