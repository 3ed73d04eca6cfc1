"""Which ports of a claimed host belong to its service."""

import pytest

from agent.core.http.head import parse_request_head
from agent.core.routing.cluster import Cluster
from agent.core.routing.config import DirectResponse, Match, Route, Service
from agent.core.routing.endpoint import EndpointSpec
from agent.core.routing.table import RouteTable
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
