"""Which ports of a claimed host belong to its service."""

import pytest

from agent.core.http.head import parse_request_head
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import DirectResponse, Match, Route, Service
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.table import RouteTable
from agent.proxy.tunnel_ports import is_other_port


@pytest.mark.parametrize(
    ("port", "endpoint", "route", "other"),
    [
        (9090, 8080, Route(), True),
        (443, 8080, Route(), True),
        (443, 8443, Route(), False),
        (80, 8080, Route(), False),
        (8080, 8080, Route(), False),
        (7000, 8080, Route(), False),
        (9090, 8080, Route(match=Match(methods=("CONNECT",))), False),
        (9090, 8080, Route(respond=DirectResponse(status=403)), False),
    ],
)
def test_only_unrelated_ports_leave_the_service(port, endpoint, route, other):
    service = Service(hosts=("api", "api:7000"), routes=(route,))
    table, cluster = RouteTable({"api": service}), Cluster("api", service, "", 1)
    cluster.update([EndpointSpec("127.0.0.1", endpoint)], 0.0)
    target = table.match(parse_request_head(b"CONNECT api:%d HTTP/1.1\r\nHost: api\r\n\r\n" % port))
    assert is_other_port(f"api:{port}", target, table, {"api": cluster}) == other


@pytest.mark.parametrize(
    ("service", "other"),
    [(Service(hosts=("api",)), True), (Service(hosts=("*",)), False), (Service(hosts=("api",), discovered=True), False)],
)
def test_a_plain_request_stays_with_a_service_whose_ports_are_unknown(service, other):
    table, cluster = RouteTable({"api": service}), Cluster("api", service, "", 1)
    cluster.update([EndpointSpec("127.0.0.1", 15006)], 0.0)
    target = table.match(parse_request_head(b"GET http://api:8080/ HTTP/1.1\r\nHost: api\r\n\r\n"))
    assert is_other_port("api:8080", target, table, {"api": cluster}, is_tunnel=False) == other
