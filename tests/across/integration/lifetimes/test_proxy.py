"""The proxy's long timers expire under traffic."""

import ngh2
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net.gateways import Gateways, echo, ping
from tests.harness.process.short_timers import WRAPPER, expiries
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.traffic import Traffic

pytestmark = pytest.mark.slow


def test_idle_connections_and_the_sizing_window_expire():
    with Upstream(response("ok")) as app:
        target = {"endpoints": [app.address], "protocol": "http1"}
        config = {
            "listen": {"ingress": "127.0.0.1:0"},
            "application": target,
            "services": {"app": {"hosts": ["app"], **target}},
            "timeouts": {"http2_idle": "8s"},
            "insights": {"interval": "50ms", "memory_request": "1TiB", "sizing_window": "5s"},
        }
        with AgentProcess(config) as agent, Peer.connect(agent.egress) as busy, Peer.connect(agent.egress) as idle:

            def fetch(number):
                assert busy.fetch("app")[::2] == (200, b"ok")

            with Traffic(fetch) as traffic:
                assert idle.expect(ngh2.GoAwayReceived).error_code == 0
                traffic.until(lambda: "Lower the memory request" in str(agent.get("/insights")["advice"]), "the sizing advice")


def test_the_evidence_for_caching_advice_expires():
    with Upstream(response("ok")) as app:
        config = {"services": {"app": {"hosts": ["app"], "endpoints": [app.address]}}, "insights": {"interval": "200ms"}}
        with AgentProcess(config, wrapper=WRAPPER) as agent, RawClient(agent.egress) as client:
            path = "/products/7"

            def fetch(number):
                assert client.get(path, "app", f"X-Shopper: {number}").body == b"ok"

            def is_advised():
                return "Cache /products" in str(agent.get("/insights")["advice"])

            with Traffic(fetch) as traffic:
                traffic.until(is_advised, "the advice")
                path = "/stock"
                traffic.until(lambda: not is_advised(), "the advice to lapse")


def test_links_between_gateways_expire():
    with Gateways() as gateways, gateways.start(wrapper=WRAPPER).connect("direct") as held:
        for link in gateways.links.values():
            link.latency_s = 0.02

        def connect(number):
            data = b"%d," % number * 10_000
            with gateways.connect("direct") as fresh:
                assert echo(fresh, data) == data

        with Traffic(connect, lambda number: ping(held)) as traffic:
            target = expiries(gateways.eu, "link") + 20
            traffic.until(lambda: expiries(gateways.eu, "link") > target, "renewed links")


def test_an_idle_ntlm_login_expires():
    users = {}

    def respond(request):
        if credentials := request.header("Authorization"):
            users[request.connection] = credentials.removeprefix("NTLM ")
        user = users.get(request.connection)
        return response(user) if user else response("", 401, [("WWW-Authenticate", "NTLM")])

    with Upstream(respond) as app:
        config = {"services": {"app": {"hosts": ["app"], "endpoints": [app.address], "protocol": "http1"}}}
        with AgentProcess(config, wrapper=WRAPPER) as agent, RawClient(agent.egress) as busy, RawClient(agent.egress) as idle:

            def log_in(client, user):
                assert client.get("/", "app", f"Authorization: NTLM {user}").status == 200
                assert client.get("/", "app").body == user.encode()

            def fetch(number):
                assert busy.get("/", "app").body == b"bob"

            log_in(busy, "bob")
            with Traffic(fetch) as traffic:
                log_in(idle, "ann")
                traffic.until(lambda: app.open_count == 1, "the idle connection to close")
                assert idle.get("/", "app").header("WWW-Authenticate") == "NTLM"
                log_in(idle, "ann")
