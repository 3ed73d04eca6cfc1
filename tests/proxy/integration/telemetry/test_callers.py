"""`pilotfish callers` with real agents. A script stands in for kubectl."""

import json
import os
import sys
import time
from contextlib import ExitStack
from unittest.mock import Mock

import msgspec
import pytest

from agent.cli.main import main
from agent.core.pod_environment import UID_VARIABLE
from agent.fleet.injector.caller_history import CallerHistory, with_pods, with_report
from agent.fleet.injector.workload import workload_name
from agent.proxy.authorization import Peer
from agent.proxy.telemetry.caller_report import CallerReport, caller_report
from agent.proxy.telemetry.inbound import InboundCounters
from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.sidecars import CLIENT, DOMAIN, SERVER, identity
from tests.harness.proxy.tcp_server import connect, echo, exchange, split, tcp_server
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

LEGACY = {
    "metadata": {"namespace": "office", "name": "legacy", "creationTimestamp": "2020-01-01T00:00:00Z"},
    "spec": {},
    "status": {"podIP": "127.0.0.1"},
}
KUBECTL = """#!{python} -IS
import http.client, json, sys
pods = json.load(open({pods!r}))
if sys.argv[2] == "pods" and "podIP" in sys.argv[-1]:
    print(json.dumps({{"items": [{legacy!r}]}}))
elif sys.argv[2] == "pods":
    print(json.dumps({{"items": [pod for pod in pods if sys.argv[4] in ("--all-namespaces", "--namespace=shop")]}}))
elif sys.argv[2] == "mutatingwebhookconfigurations":
    service = {{"namespace": "pilotfish", "name": "injector"}}
    print(json.dumps({{"items": [{{"webhooks": [{{"name": "pods.pilotfish.io", "clientConfig": {{"service": service}}}}]}}]}}))
elif sys.argv[2] == "configmap":
    print(json.dumps({{"data": {{"callers.json": open({history!r}).read()}}}}))
elif sys.argv[2] != "--raw=/api":
    (admin,) = [pod["admin"] for pod in pods if f"/shop/pods/{{pod['metadata']['name']}}:15021/proxy/" in sys.argv[2]]
    connection = http.client.HTTPConnection(admin or sys.exit("Forbidden"))
    connection.request("GET", sys.argv[2].partition("/proxy")[2])
    print(connection.getresponse().read().decode())
"""


class Shop(ExitStack):
    """`web` calls `orders` over HTTP and `db` over TCP. Both are permissive."""

    def start(self, folder, capsys):
        self.file, self.capsys, authority = folder / "pods.json", capsys, Authority()
        self.record, self.history = folder / "callers.json", CallerHistory(since=time.time() - 7200)
        (folder / "kubectl").write_text(KUBECTL.format(python=sys.executable, pods=str(self.file), history=str(self.record), legacy=LEGACY))
        (folder / "kubectl").chmod(0o755)
        orders = self.enter_context(Upstream(lambda request: response(status=int(request.target[1:]))))
        applications = {
            "orders": {"endpoints": [orders.address]},
            "db": {"endpoints": [self.enter_context(tcp_server(echo))], "protocol": "tcp"},
        }
        self.agents, self.ingress, services = {}, {}, {}
        for name, application in applications.items():
            files = identity(authority, folder / name, SERVER, mode="permissive")
            config = {"listen": {"ingress": "127.0.0.1:0", "health": "127.0.0.1:0"}, "application": application, "identity": files}
            agent = self.enter_context(AgentProcess(config, environ={UID_VARIABLE: name}))
            self.agents[name], self.ingress[name] = agent, agent.addresses["ingress"][0]
            services[name] = {**application, "hosts": [name], "endpoints": [self.ingress[name]], "identity": SERVER}
        listen = {"tcp": {"db": "127.0.0.1:0"}}
        config = {"listen": listen, "services": services, "identity": identity(authority, folder / "web", CLIENT)}
        self.web = self.agents["web"] = self.enter_context(AgentProcess(config))
        self.pods = [pod(name, f"127.0.0.1:{agent.admin[1]}") for name, agent in self.agents.items()]
        self.history = with_pods(self.history, {name: name for name in self.agents}, (), {})
        return self

    def callers(self, *options):
        """The exit code and the output."""
        self.file.write_text(json.dumps(self.pods))
        self.record.write_bytes(msgspec.json.encode(self.history))
        code = main(["callers", "--interval=0s", *options])
        return code, self.capsys.readouterr().out

    def report(self, *options):
        return json.loads(self.callers("--json", *options)[1])


def pod(name, admin, phase="Running", annotations=("pilotfish.io/injected",)):
    owner = {"kind": "ReplicaSet", "name": f"{name}-5d4f", "controller": True}
    metadata = {
        "name": f"{name}-5d4f-x",
        "uid": name,
        "namespace": "shop",
        "labels": {"pod-template-hash": "5d4f"},
        "ownerReferences": [owner],
    }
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
    assert "from pod office/legacy (127.0.0.1)" in text
    code, text = shop.callers("--strict", "--since=0s")
    assert code == 0 and "Refused if it returns: anonymous at orders:" in text


def test_an_open_plaintext_connection_is_a_present_caller(shop):
    with connect(shop.ingress["db"]) as connection:
        connection.sendall(b"\0")
        assert connection.recv(1) == b"\0"
        strict = shop.report("--since=0s")["namespaces"][0]["strict"]
        assert (strict["answer"], [(row["workload"], row["protocol"]) for row in strict["refused"]]) == ("no", [("db", "tcp")])
    wait_until(lambda: shop.report("--since=0s")["namespaces"][0]["strict"]["answer"] == "yes", "the connection to end")


def test_a_caller_that_is_denied_already_is_refused_by_the_verdict_too(shop):
    orders = shop.agents["orders"]
    orders.write({**orders.config, "identity": {**orders.config["identity"], "mode": "strict"}})
    orders.post("/reload")
    assert not exchange(shop.ingress["orders"], b"GET /200 HTTP/1.1\r\nHost: orders\r\n\r\n")
    found = shop.report()
    assert [(row["caller"], row["total"], row["denied"]) for row in found["inbound"]] == [("anonymous", 0, 1)]
    assert (found["namespaces"][0]["strict"]["answer"], found["namespaces"][0]["callers"]) == ("no", [])


def test_denied_and_reset_calls_are_no_successes(shop, monkeypatch):
    for agent in (shop.agents["orders"], shop.agents["db"]):
        rules = {"authorization": {"rules": [{"callers": ["/ns/ops/*"]}]}}
        agent.write({**agent.config, "identity": {**agent.config["identity"], **rules}})
        agent.post("/reload")

    def call_between_readings(seconds):
        with RawClient(shop.web.egress) as client:
            assert client.get("/200", "orders").status == 403
        assert not exchange(shop.web.addresses["tcp:db"][0], b"\0ping")
        wait_until(lambda: shop.web.metric("pilotfish_tcp_resets_total", service="db") == 1, "the reset")

    monkeypatch.setattr("agent.cli.callers.pods.time", Mock(wraps=time, sleep=call_between_readings))
    found = shop.report()
    assert [row["success_rate"] for row in (*found["inbound"], *found["outbound"])] == [0.0] * 4


def test_the_answer_is_unknown_until_the_whole_window_has_been_seen(shop):
    def answer(*options):
        return shop.report(*options)["namespaces"][0]["strict"]["answer"]

    complete = with_pods(shop.history, {"former": "orders"}, (), {})
    shop.history = None
    code, text = shop.callers("--strict")
    assert code == 1 and "of 60 min. Wait, or lower --since." in text
    shop.history = complete
    assert (answer(), answer("--workload=db")) == ("unknown", "yes")
    shop.history = with_pods(complete, {}, (), {"former": time.time() - 600})
    assert (answer(), answer("--since=5m")) == ("unknown", "yes")
    shop.history = with_report(complete, "former", "orders", CallerReport([]), time.time(), is_whole=True)
    assert answer() == "yes"
    shop.pods[0]["status"]["initContainerStatuses"] = [{"name": "pilotfish", "restartCount": 1}]
    assert answer() == "unknown"


def test_the_callers_of_a_former_pod_count(shop):
    with RawClient(split(shop.ingress["orders"])) as client:
        assert client.get("/200").status == 200
    report = msgspec.convert(shop.agents["orders"].get("/callers?pod=orders"), CallerReport)
    shop.history = with_report(shop.history, "orders", "orders", report, time.time() - 600, is_whole=True)
    del shop.pods[0]
    code, text = shop.callers("--strict")
    assert code == 1 and "last call 10 min ago" in text and "from pod office/legacy (127.0.0.1), 10 min ago" in text
    assert shop.callers("--strict", "--since=5m")[0] == 0


def test_only_a_reader_of_the_pod_gets_its_callers_addresses(shop):
    with RawClient(split(shop.ingress["orders"])) as client:
        assert client.get("/200").status == 200

    def addresses(query):
        with RawClient(split(shop.agents["orders"].addresses["health"][0])) as client:
            report = msgspec.json.decode(client.get(f"/callers{query}").body, type=CallerReport)
        assert report.callers
        return [address for caller in report.callers for address in caller.sources]

    assert addresses("?pod=orders") == ["127.0.0.1"]
    for query in ("", "?pod=", "?pod=db", "?pod=%C3%A9"):
        assert addresses(query) == []


def test_only_the_latest_plaintext_addresses_are_kept():
    inbound = InboundCounters()
    steady = Peer("", "10.0.1.1", 80, https=False)
    for number in range(1, 100):
        steady.counters_in(inbound, number)
        Peer("", f"10.0.0.{number}", 80, https=False).counters_in(inbound, number)
    (caller,) = caller_report(inbound, 100).callers
    assert set(caller.sources) == {"10.0.1.1", *(f"10.0.0.{number}" for number in range(85, 100))}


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
