"""Doctor findings for responses that a real agent cannot produce in a test."""

import pytest

from agent.cli.doctor.causes import findings
from agent.cli.doctor.collect import Found


@pytest.mark.parametrize(("skew_s", "told"), [(0.2, []), (1.5, [False]), (120.0, [True])])
def test_clock_skew_is_reported_with_its_severity(skew_s: float, told: list[bool]) -> None:
    well = {"load": [0.1], "cpus": 2, "throttled_s": 0, "memory_available_share": 0.5, "disk_free_share": 0.5}
    found = Found(well, [], cluster={"gossip": {"clock_skew_s": skew_s}})
    assert [one.grave for one in findings(found) if f"{skew_s} s ahead" in one.what] == told
