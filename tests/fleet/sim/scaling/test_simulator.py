"""The scaling simulator and forecast, on synthetic traffic and on a recorded trace if available (TRAFFIC_TRACES)."""

import os
import re
from pathlib import Path

import pytest

from agent.tools.commands.simulate.scaling import hpa, ours
from agent.tools.sim.autoscaling import Outcome, Rules, Service, replay
from agent.tools.sim.forecast_accuracy import minutes_ahead
from agent.tools.sim.traffic import DAY, Trace, read, spikes

ROOT = Path(__file__).resolve().parents[4]
RECORDED = Path(os.environ.get("TRAFFIC_TRACES") or ROOT.parent / "shared" / "data") / "worldcup98-per-minute.csv.gz"


def judged(rules: Rules, trace: Trace) -> Outcome:
    return replay(trace.requests, rules, Service(), judged=range(DAY // 2, len(trace.requests)))


@pytest.fixture(scope="module")
def own() -> Outcome:
    return judged(ours(0.7, 60), spikes(1, 3))


def test_fivefold_spike_clears_sooner_at_no_extra_cost(own: Outcome) -> None:
    theirs = judged(hpa(0.6), spikes(1, 3))
    assert theirs.requests == own.requests
    assert own.slow < 0.7 * theirs.slow
    assert own.replica_hours < theirs.replica_hours


def test_the_same_seed_gives_the_same_run(own: Outcome) -> None:
    assert judged(ours(0.7, 60), spikes(1, 3)) == own


@pytest.mark.slow
def test_forecast_beats_last_value_on_a_recorded_trace() -> None:
    if not RECORDED.exists():
        pytest.skip(f"{RECORDED.name} is not in {RECORDED.parent.name}/ (TRAFFIC_TRACES names the folder)")
    trace = read(RECORDED)
    first = trace.day("1998-06-26")
    part = Trace(trace.requests[first - 9 * DAY : first + 2 * DAY], trace.start + first - 9 * DAY)
    found = minutes_ahead(part, 10, range(9 * DAY, 11 * DAY))
    assert found.skill > 0 and abs(found.below_80 - 0.8) < 0.04


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("period,count\n1998-04-30 21:30:00,2\nsoon,3\n", "3: found 'soon,3'"),
        ("period,count\n1998-04-30 21:30:00,inf\n", "2: found '1998-04-30 21:30:00,inf'"),
        ("period,count\n1998-04-30 21:30:00,-1\n", "2: found '1998-04-30 21:30:00,-1'"),
        ("period,count\n1998-04-30 21:30:00\n1998-04-30 21:31:00,about 3\n", "3: found '1998-04-30 21:31:00,about 3'"),
        ("Zeit;Zahl\n1998-04-30 21:30:00;12.345\n", "2: found '1998-04-30 21:30:00;12.345'"),  # twelve thousand in German notation
    ],
)
def test_malformed_trace_error_gives_the_location(tmp_path: Path, text: str, found: str) -> None:
    file = tmp_path / "trace.csv"
    file.write_text(text)
    with pytest.raises(ValueError, match=re.escape(f"trace.csv:{found}, expected a time and a count")):
        read(file)


@pytest.mark.parametrize(
    "text",
    [
        "period,count\n1998-04-30 21:30:00,2\n1998-04-30 21:31:00,3\n1998-04-30 21:33:00,4\n",
        '\ufeff"Time","shop"\r\n"1998-04-30T23:30:00+02:00","2"\r\n"1998-04-30T23:31:00+02:00","3"\r\n\r\n"1998-04-30T23:33:00+02:00","4"\r\n',
        "count;time\n2;893971800\n3;893971860\n;893971920\n4;893971980\n",
        "time\tnote\tcount\n893971800000\t\t2\n893971860000\t\t3\n893971920000\t\tNaN\n893971980000\t\t4\n",
    ],
)
def test_traces_are_read_as_dashboards_and_spreadsheets_write_them(tmp_path: Path, text: str) -> None:
    file = tmp_path / "trace.csv"
    file.write_text(text, newline="")
    assert read(file) == Trace([2.0, 3.0, 3.0, 4.0], 893971800 // 60)
