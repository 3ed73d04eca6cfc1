"""The simulation of many client agents stands in for parts of the network, so it breaks when they change."""

import pytest

from loadtest.users import simulation


@pytest.mark.slow
def test_watchers_get_every_change_while_an_owner_dies(capsys, monkeypatch):
    monkeypatch.setattr(simulation, "HOLD_S", 1.0)
    simulation.main(["--clients", "4", "--owners", "2", "--users", "100"])
    report = capsys.readouterr().out
    assert "4 clients watch 100 users at 2 owners" in report
    assert report.count("of 50 notices needed a read") == 2
