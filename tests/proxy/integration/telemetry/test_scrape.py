"""The scrape's formats, and the bounds on its series."""

import gzip
import math
import urllib.request

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

from agent.admin.metric_definitions import ENDPOINTS_MAX
from agent.admin.metrics import OPENMETRICS, TEXT, accepts_gzip, choose_format
from agent.framework.metrics import Buckets, Families, MetricSource
from agent.proxy.telemetry.inbound import CALLERS_MAX, InboundCounters
from tests.harness.agent import AgentProcess

PROMETHEUS = f"{OPENMETRICS};version=1.0.0,{OPENMETRICS};version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1"


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        ("", (TEXT, "0.0.4")),
        (PROMETHEUS, (OPENMETRICS, "1.0.0")),
        (f"{OPENMETRICS}; version=0.0.1", (OPENMETRICS, "0.0.1")),
        (f"{OPENMETRICS};q=0", (TEXT, "0.0.4")),
        (f"{OPENMETRICS};q=0.2, text/plain;version=1.0.0;q=0.3", (TEXT, "1.0.0")),
        (f"{OPENMETRICS};version=2.0.0,application/vnd.google.protobuf,text/plain;q=many", (TEXT, "0.0.4")),
    ],
)
def test_format_negotiation(accept, expected):
    assert choose_format(accept) == expected


def test_encoding_negotiation():
    assert all(map(accepts_gzip, ("gzip", "br, GZIP;q=0.5", "*")))
    assert not any(map(accepts_gzip, ("", "identity", "gzip;q=0", "*, gzip;q=0", "identity, gzip;q=0.5")))


@pytest.mark.parametrize("parse", [parse_text, parse_openmetrics])
def test_any_label_and_number_survive(parse):
    awkward, definitions = 'a"b\\n\n{0}é', {}
    source = MetricSource(definitions, "name")
    source.gauge("level", awkward, lambda value: value)
    source.histogram("size", "Sizes", lambda _: Buckets((1.0,), (2, 3), 9.5))
    families = Families(definitions, awkward, is_openmetrics=parse is parse_openmetrics)
    source.collect_many(families, [math.inf, True, None, 2**53], [(awkward,), ("true",), ("absent",), ("large",)])
    level, size = parse(families.text() + "# EOF\n")
    assert len(size.samples) == 16 and level.documentation == awkward
    assert {sample.labels["name"]: sample.value for sample in level.samples} == {awkward: math.inf, "true": 1, "large": 2**53}
    labels = {"name": awkward, "workload": awkward}
    assert [sample[:3] for sample in size.samples[:4]] == [
        ("size_bucket", {**labels, "le": "1.0"}, 2),
        ("size_bucket", {**labels, "le": "+Inf"}, 5),
        ("size_count", labels, 5),
        ("size_sum", labels, 9.5),
    ]


def test_large_services_have_endpoint_series_only_on_request():
    sizes = {"small": ENDPOINTS_MAX, "large": 500}
    services = {name: {"hosts": [name], "endpoints": [f"127.0.0.1:{port + 1}" for port in range(size)]} for name, size in sizes.items()}
    with AgentProcess({"agent": {"workload": "shop"}, "services": services}) as agent:

        def samples(query):
            headers = {"Accept": PROMETHEUS, "Accept-Encoding": "gzip"}
            with urllib.request.urlopen(
                urllib.request.Request(f"http://127.0.0.1:{agent.admin[1]}/metrics{query}", None, headers)
            ) as reply:
                return [sample for family in parse_openmetrics(gzip.decompress(reply.read()).decode()) for sample in family.samples]

        default = samples("")
        assert {sample.labels["workload"] for sample in default} == {"shop"}
        assert sum(sample.labels.get("service") == "large" for sample in default) < 10
        assert {sample.labels["service"]: sample.value for sample in default if sample.name == "pilotfish_endpoints_available"} == sizes
        for found, expected in ((default, ENDPOINTS_MAX), (samples("?endpoints=all"), sum(sizes.values()))):
            assert sum(sample.name == "pilotfish_endpoint_usable" for sample in found) == expected
        assert agent.call("/metrics?endpoints=some")[0] == 400


def test_callers_are_bounded_and_plaintext_stays_visible():
    inbound = InboundCounters()
    for number in range(1, 5000):
        inbound.of(f"spiffe://cluster.local/ns/a/sa/{number}", number)
    assert len(inbound.callers) == 2 * CALLERS_MAX + 1
    assert {inbound.of("", port).identity for port in range(1, 5000)} == {""}
    assert len(inbound.callers) == 2 * CALLERS_MAX + 2
