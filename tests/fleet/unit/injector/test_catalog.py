"""How destinations resolve to Services, routes and identities."""

from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.fleet.injector.discovery.annotations import traffic_policy
from agent.fleet.injector.discovery.catalog import Catalog
from agent.fleet.injector.discovery.objects import EndpointSlice, HttpRoute, Pod, Service
from agent.proxy.routing import config
from agent.proxy.routing.table import RouteTable


def add(index, kind, name, metadata=None, **fields):
    index.update(None, msgspec.convert({"metadata": {"namespace": "shop", "name": name, **(metadata or {})}, **fields}, kind))


@pytest.fixture
def catalog():
    catalog = Catalog("corp.local", lambda term: None)
    ports = [{"port": 80, "name": "http"}, {"port": 81, "name": "admin"}]
    add(catalog.services, Service, "api", spec={"clusterIPs": ["10.96.0.5", "fd00::5"], "ports": ports})
    add(catalog.services, Service, "headless", spec={"clusterIPs": ["None"], "ports": ports})
    endpoints = [{"addresses": [f"10.0.0.{number}"]} for number in (1, 2)]
    owner = {"labels": {"kubernetes.io/service-name": "api"}}
    add(catalog.slices, EndpointSlice, "api", owner, addressType="IPv4", ports=ports, endpoints=endpoints)
    return catalog


@pytest.mark.parametrize("host", ["api", "api.shop", "api.shop.svc", "api.shop.svc.corp.local.", "10.96.0.5", "fd00::5"])
def test_names_and_addresses_of_a_service(catalog, host):
    assert catalog.resolve("shop", host, 80)[0].service == "api.shop:80"


@pytest.mark.parametrize("host", ["api.", "api.shop.", "api.shop.com", "api.shop.svc.other.local", "api.other", "headless", "10.0.0.1", ""])
def test_other_hosts_are_no_service(catalog, host):
    assert catalog.resolve("shop", host, 80)[0].service == ""


def test_identities_follow_the_pods(catalog):
    def add_pod(name, ip, phase="Running"):
        excluded = {"annotations": {"pilotfish.io/exclude-inbound-ports": "9000-9010"}}
        add(catalog.pods, Pod, name, excluded, spec={"serviceAccountName": name}, status={"phase": phase, "podIPs": [{"ip": ip}]})

    def identity(host, port=80):
        return catalog.resolve("shop", host, port)[0].identity

    add_pod("blue", "10.0.0.1")
    add_pod("job", "10.0.0.2", "Succeeded")
    assert identity("10.0.0.1") == identity("10.0.0.1", 15006) == "/ns/shop/sa/blue"
    assert identity("10.0.0.1", 9005) == identity("10.0.0.1", 15021) == identity("10.0.0.2") == identity("api") == ""
    add_pod("green", "10.0.0.2")
    assert identity("api") == "/ns/shop/*"


def test_routes_apply_to_their_port_and_consumers_to_their_namespace(catalog):
    def routes(namespace, port):
        return [route["name"] for route in catalog.resolve(namespace, "api.shop", port)[0].services[f"api.shop:{port}"].config["routes"]]

    parent = {"group": "", "kind": "Service", "namespace": "shop", "name": "api", "sectionName": "http"}
    for namespace in ("shop", "tests"):
        add(catalog.routes, HttpRoute, "route", {"namespace": namespace}, spec={"parentRefs": [parent], "rules": [{}]})
    assert routes("tests", 80) == ["tests/route#0", "unmatched"]
    assert routes("other", 80) == ["shop/route#0", "unmatched"]
    assert routes("other", 81) == []


FIELDS = [f"{block}.{name}" for block in ("cache", "balance", "retries") for name in getattr(config.Service(), block).__struct_fields__]


@given(st.sampled_from(FIELDS), st.sampled_from(["1", "0", "-1", "5s", "nan", "null", "true", "maglev", "a b", "é€"]) | st.text(max_size=8))
def test_any_policy_annotation_is_reported_or_usable(field, value):
    with suppress(ValueError):
        policy = traffic_policy({"pilotfish.io/policy": f"{field}={value}"})
        try:
            RouteTable({"api": msgspec.json.decode(msgspec.json.encode(policy), type=config.Service)})
        except ValueError as error:
            pytest.fail(f"an agent refuses the accepted policy: {error}")


def test_an_annotation_marks_a_model_api():
    assert [traffic_policy({"pilotfish.io/model-api": text}) for text in ("true", "false")] == [{"model_api": {}}, {}]
    with pytest.raises(ValueError, match="model-api: found 'vllm', expected true or false"):
        traffic_policy({"pilotfish.io/model-api": "vllm"})
