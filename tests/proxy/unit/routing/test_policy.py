"""Inheritance through rollouts, the default breaker and policy annotations."""

import msgspec
import pytest

from agent.core.breaker_config import Breaker
from agent.core.layered import mark_explicit
from agent.fleet.control.shifts import Shift, shifted
from agent.fleet.injector.annotations import BadPod, parse_annotations
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.containers import environment
from agent.proxy.routing.admission import ADMITTED, BREAKER_OPEN
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import CONNECT_FAILURE
from agent.proxy.routing.overrides import parse_overrides
from agent.proxy.routing.table import RouteTable
from tests.proxy.unit.routing.support import cluster_of, head_of

HEAD = head_of("GET / HTTP/1.1\nHost: web")


def service(**document):
    loaded = msgspec.convert({"endpoints": ["127.0.0.1:1"], **document}, Service)
    mark_explicit(loaded, document)
    return loaded


def test_a_rollout_inherits_from_both_versions():
    services = {
        "web": service(hosts=["web"], timeouts={"request": 10}, routes=[{"timeouts": {"idle": 0}}]),
        "next": service(timeouts={"request": 20, "idle": 30, "first_byte": 40}),
    }
    table = RouteTable(shifted(services, {"web": Shift("next", 0.5)}))
    target = table.match(HEAD)
    timeouts = target.settings_toward(table.destination(target, "next", HEAD)).timeouts
    assert (timeouts.request, timeouts.idle, timeouts.first_byte) == (10, 0, 40)


def test_nested_blocks_and_faults_inherit():
    route = {"cache": {"prefetch": {"bytes": 7}}, "fault": {"abort_share": 1}, "retries": {"on": ["429"]}}
    web = service(hosts=["web"], cache={"prefetch": {"fetches": 3}}, fault={"header": "X-Test"}, retries={"attempts": 9}, routes=[route])
    settings = RouteTable({"web": web}).match(HEAD).settings
    assert (settings.cache.prefetch.fetches, settings.cache.prefetch.bytes) == (3, 7)
    assert (settings.fault.header, settings.retries.attempts, settings.retries.on) == ("X-Test", 9, ("429",))


def test_a_reload_notices_an_explicit_default():
    before = RouteTable({"web": service(hosts=["web"], cache={"enabled": True}, routes=[{"cache": {}}])})
    after = RouteTable({"web": service(hosts=["web"], cache={"enabled": True}, routes=[{"cache": {"enabled": False}}])}, before)
    assert [table.match(HEAD).settings.cache.enabled for table in (before, after)] == [True, False]


@pytest.mark.parametrize(
    ("failures", "connect_s", "verdict"), [("auto", 5.0, ADMITTED), ("unreachable", 5.0, BREAKER_OPEN), ("unreachable", 0.001, ADMITTED)]
)
def test_a_breaker_for_connections_refuses_only_if_configured_and_connecting_hangs(failures, connect_s, verdict):
    cluster = cluster_of(1, breaker=Breaker(failures=failures))
    for _ in range(20):
        cluster.admit(1.0, 5)
        endpoint = cluster.pick(1.0)
        endpoint.begin(1.0)
        endpoint.finish(1.0, connect_s, CONNECT_FAILURE)
        cluster.done(1.0, connect_s, CONNECT_FAILURE)
    assert cluster.admit(1.0, 5) == verdict
    assert (cluster.pick(1.0) is endpoint) == (verdict == ADMITTED)
    cluster.connected(7.0, endpoint)
    assert {(cluster.admit(7.0, 5), cluster.pick(7.0)) for _ in range(10)} == {(ADMITTED, endpoint)}


def test_a_burst_is_admitted():
    cluster = cluster_of(1)
    assert {cluster.admit(1.0, 5) for _ in range(10_000)} == {ADMITTED}


def test_policy_annotations_reach_the_agent():
    policy = "timeouts.request=30s, retries.on=reset 429, breaker.enabled=false"
    annotations = {"pilotfish.io/inbound-port": "80", "pilotfish.io/ingress-policy": policy, "pilotfish.io/passthrough-policy": policy}
    variables = {row["name"]: row.get("value") for row in environment(InjectorConfig(), parse_annotations(annotations, SidecarConfig()))}
    expected = {"timeouts": {"request": 30}, "retries": {"on": ("reset", "429")}, "breaker": {"enabled": False}}
    for name in ("PILOTFISH_INGRESS_POLICY", "PILOTFISH_PASSTHROUGH_POLICY"):
        assert parse_overrides(variables[name].split(",")) == expected


@pytest.mark.parametrize("policy", ["30s", "timeout.request=1", "timeouts.total=1", "timeouts.request=soon", "timeouts.request=inf"])
def test_a_bad_policy_annotation_is_refused(policy):
    with pytest.raises(BadPod, match="passthrough-policy: found"):
        parse_annotations({"pilotfish.io/passthrough-policy": policy}, SidecarConfig())
