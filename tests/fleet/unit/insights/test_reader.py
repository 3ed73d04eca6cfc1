"""Exports read like the clean file, and ambiguous ones name the cause."""

import gzip
import json
from contextlib import suppress
from math import isfinite
from random import Random

import pytest

from agent.fleet.coordinator.timeseries.reader import Options, read_edges, read_series
from agent.fleet.coordinator.timeseries.times import iso

POINTS = [(898_783_200.0, 20_295.0), (898_783_260.0, 7.0)]
CLEAN = "time,count\n1998-06-25 14:00:00,20295\n1998-06-25 14:01:00,7\n"
FRAME = {
    "schema": {"refId": "A", "fields": [{"name": "Time", "type": "time"}, {"name": "Value", "type": "number", "labels": {"job": "api"}}]},
    "data": {"values": [[at * 1000 for at, _ in POINTS], [value for _, value in POINTS]]},
}
EXPORTS = [
    CLEAN,
    "sep=;\n" + CLEAN.replace(",", ";"),
    "Requests\nExported,2024-01-31\n\n# a comment\n" + CLEAN + "Total,20302\nSource: Grafana\n",
    CLEAN.partition("\n")[2],
    CLEAN.replace("1998-06-25", "25.06.1998"),
    CLEAN.replace("1998-06-25", "1998/06/25"),
    CLEAN.replace("1998-06-25", "25-Jun-98"),
    CLEAN.replace("20295", '"20,295"'),
    CLEAN.replace(",", ",,"),
    CLEAN + "1998-06-25 14:02:00,n/a\n",
    CLEAN + "1998-06-25 14:02:00,+Inf\n",
    CLEAN.replace("20295", "２０２９５．０").replace(",7", ",\x1b[32m7\x1b[0m\0"),
    CLEAN + CLEAN,
    "Zeit;Zahl\n25.06.1998 14:00;20.295,0\n25.06.1998 14:01;7,0\n",
    "Date,Time,Count\n6/25/1998,2:01 PM,7 req/s\n6/25/1998,2:00 PM,20.295K req/s\n",
    ",time,count\n0,35971.583333,20295\n1,35971.584028,7\n",
    CLEAN.replace("20295", "20.295 kb/s").replace(",7", ",7 b/s"),
    CLEAN.replace("20295", "20295 °C").replace(",7", ",7 °C"),
    CLEAN.replace("20295", "338.25 mins").replace(",7", ",7000 ms"),
    json.dumps({"status": "success", "data": {"result": [{"metric": {}, "values": [*([at, str(v)] for at, v in POINTS), [1e9, "NaN"]]}]}}),
    "```json\n// pasted\n" + json.dumps([{"metric": {"job": "api"}, "values": POINTS}], indent=2) + "\n```",
    "\n".join(json.dumps({"MetricDataResults": [{"Id": "m", "Timestamps": [iso(at)], "Values": [v]}]}) for at, v in POINTS[::-1]),
    json.dumps({"Label": "Count", "Datapoints": [{"Timestamp": iso(at), "Sum": v, "Unit": "Count"} for at, v in POINTS[::-1]]}),
    *map(json.dumps, (FRAME, [FRAME], {"request": {}, "response": {"results": {"A": {"frames": [FRAME]}}}})),
]


def points(text, **options):
    (found,) = read_series(text if isinstance(text, bytes) else text.encode(), "a.csv", Options(**options)).values()
    return found


@pytest.mark.parametrize("text", EXPORTS)
def test_exports_read_like_the_clean_file(text):
    assert points(text) == points(text.encode("utf-16")) == points(gzip.compress(text.encode())) == POINTS


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("time,n\n01/02/2024 10:00,1\n", "a.csv:2: .*--date-order"),
        ("time;n\n2024-01-02 10:00;1.234\n", "a.csv:2: .*--decimal"),
        (CLEAN.replace("20295", "20,295"), "a.csv:2: .*quote numbers"),
        (CLEAN.replace("06-25 14:00", "13-25 14:00"), "a.csv:2: .*not a time"),
        (CLEAN.replace(",7", ",lots"), "a.csv:3: .*not a number"),
        ("PK\x03\x04", "save the sheet as CSV"),
        ("", "no rows"),
    ],
)
def test_errors_name_the_cause(text, message):
    with pytest.raises(ValueError, match=message):
        points(text)


def test_options_settle_ambiguity():
    assert points("time;a;b\n01/02/2024;1;1.234\n", column="b", date_order="dmy", decimal=",") == [(1_706_745_600.0, 1234.0)]


def test_midnight_settles_the_date_order():
    assert iso(points("time,n\n01/02/2024 23:59,1\n01/03/2024 00:00,1\n")[1][0]) == "2024-01-03T00:00:00+00:00"


@pytest.mark.parametrize("text", ["(7)", "7-"])
def test_accounting_negatives(text):
    assert points(CLEAN.replace(",7", f",{text}"))[1][1] == -7


def test_a_label_column_separates_series():
    rows = [f"{at:.0f},id-{pod}{at},{pod},eu,{value}" for at, value in POINTS for pod in "ab"]
    found = read_series("\n".join(["time,trace,pod,region,cpu", *rows]).encode(), "a.csv")
    assert found == {("a", "cpu"): POINTS, ("b", "cpu"): POINTS}


def test_graph_columns_are_found_by_name():
    assert read_edges(b"Calls\nCallee;Caller\ndb;api\n", "g.csv") == {("api", "db")}


def test_fuzzed_files_parse_or_raise_value_error():
    random = Random(1)
    for _ in range(1_500):
        data = bytearray(random.choice(EXPORTS).encode())
        for _ in range(random.randint(1, 5)):
            at = random.randrange(len(data))
            data[at : at + random.randrange(4)] = random.choices(b'09,;.:/-e"#\n \0\xb2', k=random.randrange(4))
        found = {}
        with suppress(ValueError):
            found = read_series(bytes(data), "a.csv")
        assert all(iso(at) and isfinite(value) for series in found.values() for at, value in series)


def test_prometheus_series_are_named_by_the_labels_that_differ():
    labels = [{"__name__": "latency", "job": job, "pod": pod, "cluster": "eu"} for job, pod in (("api", "a"), ("api", "b"))]
    text = json.dumps({"data": {"result": [{"metric": one, "values": POINTS} for one in labels]}})
    assert read_series(text.encode(), "a.json") == {("api pod=a", "latency"): POINTS, ("api pod=b", "latency"): POINTS}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('{"status": "error", "error": "parse error"}', "the query failed: parse error"),
        ('{"data": {"result": [{"metric": {}, "value": [1e9, "1"]}]}}', "expected a range query"),
        ('{"data": {"result": []}}', "no rows with a value"),
        ('{"data": {"result": [\n{"metric"', "a.csv:2: invalid JSON"),
        ('{"panels": []}', "expected the JSON of a Prometheus range query"),
        ('{"a":' * 100_000, "expected the JSON"),
        ('{"MetricDataResults": [{"Id": "m", "Timestamps": [], "Values": [1]}]}', "found 0 times and 1 values"),
    ],
    ids=range(7),
)
def test_unusable_json_is_explained(text, message):
    with pytest.raises(ValueError, match=message):
        points(text)


def test_damaged_json_raises_only_value_errors():
    random = Random(1)
    for text in [text for text in EXPORTS if text[0] in "{["] * 100:
        at = random.randrange(len(text))
        with suppress(ValueError):
            read_series((text[:at] + random.choice(["null", "[]", "{}", "7", '"', ""]) + text[at + random.randrange(12) :]).encode(), "a")
