"""Which services count as one provider."""

import pytest

from agent.proxy.inference.core.credentials import intended_among, may_receive_credentials, sharing_of
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import ModelApi, Service, UpstreamTls
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.table import RouteTable

ROUTE = RouteTable({"any": Service(endpoints=("10.0.0.1:1",))}).services["any"].default


def cluster_at(host):
    """A service with TLS to that name, or without TLS if it is empty."""
    cluster = Cluster("service", Service(model_api=ModelApi(), tls=UpstreamTls() if host else None), "", 1)
    cluster.update([EndpointSpec("10.0.0.1", 443, name=host)], 0.0)
    return cluster


@pytest.mark.parametrize(
    ("first", "second", "passes"),
    [("a.test", "a.test", True), ("a.test", "b.test", False), ("a.test", "", False), ("", "b.test", False), ("", "", True)],
)
def test_credentials_stay_with_their_tls_host(first, second, passes):
    assert may_receive_credentials(cluster_at(second), ROUTE, cluster_at(first)) == passes


@pytest.mark.parametrize(
    ("first", "second", "inherits"),
    [
        ("v1.corp.test", "v2.corp.test", True),
        ("api.corp.test", "eu.api.corp.test", True),
        ("api.corp.test", "api.other.test", False),
        ("a.test", "b.test", False),
        ("a.co.uk", "b.co.uk", False),
        ("10.0.0.1", "11.0.0.1", False),
        ("api.corp.test", "", False),
    ],
)
def test_a_split_shares_credentials_within_one_domain(first, second, inherits):
    owner = cluster_at(first)
    sharing = sharing_of(ROUTE, owner, ROUTE.with_limits([]), cluster_at(second), owner)
    assert sharing.drops_inherited == sharing.drops_client == (not inherits)


def test_a_service_that_only_routes_passes_credentials_to_the_models_provider():
    assert may_receive_credentials(cluster_at("a.test"), ROUTE, None)


@pytest.mark.parametrize(("hosts", "passes"), [(["a.test", "a.test"], True), (["a.test", "b.test"], False), (["a.test", ""], False)])
def test_a_search_carries_credentials_only_if_one_provider_can_be_meant(hosts, passes):
    intended = intended_among(cluster_at(""), [(cluster_at(host), ROUTE) for host in hosts])
    assert may_receive_credentials(cluster_at("a.test"), ROUTE, intended) == passes
