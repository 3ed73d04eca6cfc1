"""The benchmark of a turn runs, and a turn stays within its budget of statements."""

import pytest

from loadtest.completions import access_cost, turn_cost


@pytest.mark.slow
def test_a_turn_takes_about_ten_statements(capsys):
    turn_cost.main(["--interpreted", "--users", "4", "--earlier", "400", "--resent", "10", "--tokens", "2", "--rounds", "17"])
    statements = float(capsys.readouterr().out.split("|")[-2])
    assert 4 < statements < 12


@pytest.mark.slow
def test_turns_are_served_with_and_without_the_check_of_members(capsys):
    access_cost.main(["--interpreted", "--users", "2", "--earlier", "400", "--tokens", "2", "--seconds", "1"])
    assert capsys.readouterr().out.splitlines()[-1].startswith("| 2 |")
