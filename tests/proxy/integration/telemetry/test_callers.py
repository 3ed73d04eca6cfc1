"""`pilotfish callers` with real agents. A script stands in for kubectl."""

import json
import os
import sys
from contextlib import ExitStack

import pytest

from agent.cli.main import main
from agent.fleet.injector.workload import workload_name
from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, SERVER, identity
from tests.harness.proxy.tcp_server import connect, echo, exchange, split, tcp_server
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

KUBECTL = """#!{python} -IS
import http.client, json, sys
pods = json.load(open({pods!r}))
if sys.argv[2] == "pods":
    print(json.dumps({{"items": [pod for pod in pods if sys.argv[4] in ("--all-namespaces", "--namespace=shop")]}}))
elif sys.argv[2] != "--raw=/api":
    (admin,) = [pod["admin"] for pod in pods if f"/shop/pods/{{pod['metadata']['name']}}:15021/proxy/metrics" in sys.argv[2]]
    connection = http.client.HTTPConnection(admin or sys.exit("Forbidden"))
    connection.request("GET", "/metrics")
    print(connection.getresponse().read().decode())
"""


class Shop(ExitStack):
    """`web` calls `orders` over HTTP and `db` over TCP. Both are permissive."""

    def start(self, folder, capsys):
        self.file, self.capsys, authority = folder / "pods.json", capsys, Authority()
        (folder / "kubectl").write_text(KUBECTL.format(python=sys.executable, pods=str(self.file)))
        (folder / "kubectl").chmod(0o755)
        orders = self.enter_context(Upstream(lambda request: response(status=int(request.target[1:]))))
        applications = {
            "orders": {"endpoints": [orders.address]},
            "db": {"endpoints": [self.enter_context(tcp_server(echo))], "protocol": "tcp"},
        }
        self.agents, self.ingress, services = {}, {}, {}
        for name, application in applications.items():
            files = identity(authority, folder / name, SERVER, mode="permissive")
            agent = self.enter_context(AgentProcess({"listen": {"ingress": "127.0.0.1:0"}, "application": application, "identity": files}))
            self.agents[name], self.ingress[name] = agent, agent.addresses["ingress"][0]
            services[name] = {**application, "hosts": [name], "endpoints": [self.ingress[name]], "identity": SERVER}
        listen = {"tcp": {"db": "127.0.0.1:0"}}
        config = {"listen": listen, "services": services, "identity": identity(authority, folder / "web", CLIENT)}
        self.web = self.agents["web"] = self.enter_context(AgentProcess(config))
        self.pods = [pod(name, f"127.0.0.1:{agent.admin[1]}") for name, agent in self.agents.items()]
        return self

    def callers(self, *options):
        """The exit code and the output."""
        self.file.write_text(json.dumps(self.pods))
        code = main(["callers", "--interval=0s", *options])
        return code, self.capsys.readouterr().out

    def report(self, *options):
        return json.loads(self.callers("--json", *options)[1])


def pod(name, admin, phase="Running", annotations=("pilotfish.io/injected",)):
    owner = {"kind": "ReplicaSet", "name": f"{name}-5d4f", "controller": True}
    metadata = {"name": f"{name}-5d4f-x", "namespace": "shop", "labels": {"pod-template-hash": "5d4f"}, "ownerReferences": [owner]}
    return {"metadata": {**metadata, "annotations": dict.fromkeys(annotations, "1")}, "status": {"phase": phase}, "admin": admin}


@pytest.fixture
def shop(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    with Shop() as rig:
        yield rig.start(tmp_path, capsys)


def test_lists_callers_and_judges_the_changes(shop):
    with RawClient(shop.web.egress) as client:
        assert [client.get(f"/{status}", "orders").status for status in (200, 404, 500)] == [200, 404, 500]
    assert exchange(shop.web.addresses["tcp:db"][0], b"\0ping") == b"\0ping"
    exchange(shop.ingress["db"])  # a load balancer's health check
    assert shop.agents["orders"].metric("pilotfish_inbound_requests_total", caller=DOMAIN + CLIENT, mtls="true", result="failed") == 1
    found = shop.report()
    rows = [(row["workload"], row["caller"], row["mtls"], row["protocol"], row["total"]) for row in found["inbound"]]
    assert rows == [("db", DOMAIN + CLIENT, True, "tcp", 1), ("orders", DOMAIN + CLIENT, True, "http", 3)]
    assert [(row["workload"], row["service"], row["total"]) for row in found["outbound"]] == [("web", "db", 1), ("web", "orders", 3)]
    code, text = shop.callers("--strict", "--allow-callers", "/ns/shop/*")
    assert code == 0 and "shop can go strict" in text and "shop can take" in text and f"Present callers: {CLIENT}\n" in text
    code, text = shop.callers("--allow-callers", "/ns/ops/*,anonymous", "--workload", "db")
    assert code == 1 and f"Refused: {DOMAIN}{CLIENT} at db:" in text and "orders" not in text

    with RawClient(split(shop.ingress["orders"])) as client:
        assert client.get("/200").status == 200
    code, text = shop.callers("--strict")
    assert code == 1 and "shop cannot go strict" in text and "Refused: anonymous at orders:" in text
    code, text = shop.callers("--strict", "--since=0s")
    assert code == 0 and "Refused if it returns: anonymous at orders:" in text


def test_an_open_plaintext_connection_is_a_present_caller(shop):
    with connect(shop.ingress["db"]) as connection:
        connection.sendall(b"\0")
        assert connection.recv(1) == b"\0"
        strict = shop.report("--since=0s")["namespaces"][0]["strict"]
        assert (strict["answer"], [(row["workload"], row["protocol"]) for row in strict["refused"]]) == ("no", [("db", "tcp")])
    wait_until(lambda: shop.report("--since=0s")["namespaces"][0]["strict"]["answer"] == "yes", "the connection to end")


def test_a_caller_that_is_denied_already_is_listed_but_stops_nothing(shop):
    orders = shop.agents["orders"]
    orders.write({**orders.config, "identity": {**orders.config["identity"], "mode": "strict"}})
    orders.post("/reload")
    assert not exchange(shop.ingress["orders"], b"GET /200 HTTP/1.1\r\nHost: orders\r\n\r\n")
    found = shop.report()
    assert [(row["caller"], row["total"], row["denied"]) for row in found["inbound"]] == [("anonymous", 0, 1)]
    assert found["namespaces"][0]["strict"]["answer"] == "yes"


def test_pods_that_cannot_tell_make_the_answer_unknown(shop):
    with AgentProcess({}) as without_mtls:
        shop.pods += [pod("bare", "", annotations=()), pod("locked", ""), pod("plain", f"127.0.0.1:{without_mtls.admin[1]}")]
        shop.pods.append(pod("job", "", phase="Succeeded"))
        code, text = shop.callers("--strict", "--allow-callers=anonymous")
    assert code == 1 and "shop can" not in text and "job-" not in text
    for name, reason in {"bare": "it has no agent", "locked": "its agent did not answer: Forbidden", "plain": "its agent does not"}.items():
        assert f"pod {name}-5d4f-x are unknown: {reason}" in text
    assert shop.callers("--strict", "--namespace=mistyped")[0] == 1


@pytest.mark.parametrize(
    ("kind", "owner", "expected"),
    [("ReplicaSet", "web-5d4f", "web"), ("StatefulSet", "pg-2", "pg-2"), ("Job", "report-29345678", "report"), ("Job", "load-7", "load-7")],
)
def test_the_workload_outlasts_pods(kind, owner, expected):
    owners = [{"kind": "ConfigMap", "name": "other"}, {"kind": kind, "name": owner, "controller": True}]
    assert workload_name({"name": "pod", "labels": {"pod-template-hash": "5d4f", "app": "label"}, "ownerReferences": owners}) == expected
