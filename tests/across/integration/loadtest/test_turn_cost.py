"""The benchmarks of a turn run, and a turn stays within its budget of statements."""

from contextlib import AsyncExitStack

import pytest
import uvloop

from loadtest.completions import access_cost
from tests.across.compat.builds import CURRENT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("row", "system"), [("cost", "hand-built"), ("cell", "this build, whole cell")])
def test_every_system_passes_the_benchmarks_checks(row, system):
    small = ["--users=12", "--cell-users=4", "--rounds=1", "--seconds=2", "--capacity=1", "--cell-rate=0.5"]
    assert f"| CPU ms per turn | {system} |" in CURRENT.run("-m", "loadtest.turn", "--interpreted", "--rows", row, *small)


def test_a_turn_takes_few_statements():
    async def measure():
        async with AsyncExitStack() as stack:
            trial = await access_cost.start(stack, CURRENT, "", users=4)
            await trial.prepare(400)
            return await trial.cost(length=2, rounds=17)

    _, statements = uvloop.run(measure())
    assert 1 < statements < 12


def test_turns_are_served_with_and_without_the_check_of_members(capsys):
    access_cost.main(["--interpreted", "--users", "2", "--earlier", "400", "--tokens", "2", "--seconds", "1"])
    assert capsys.readouterr().out.splitlines()[-1].startswith("| 2 |")
