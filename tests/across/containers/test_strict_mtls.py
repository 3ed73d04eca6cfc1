"""The commands of the guide "Turn on strict mTLS", as written and under traffic, then what other pods can reach.

The tests share one cluster, and run in order.
"""

import json
from collections import Counter

import pytest

from tests.across.containers import cluster
from tests.across.containers.cluster import FULL, TIMEOUT, apply, await_rollouts, pod
from tests.across.containers.shell import WAIT_S, attempt, build, eventually, run
from tests.harness.agent import ROOT
from tests.harness.tutorial import Step, steps
from tests.harness.wait import wait_until

PAGE = (ROOT / "docs/getting-started/strict-mtls.md").read_text(encoding="utf-8")
IMAGE = "registry.example/orders:1"
IDLE = {"image": IMAGE, "command": ["sleep", "infinity"]}
KEPT_LOGS = "/var/log/kept"
"""Hard links to the pods' logs, which the kubelet deletes with the pod."""
WEB = "--namespace office deployment/web --container caller"
PLAIN = "plain --container app"
"""A pod without an agent."""
UNLISTED = "unlisted --container app"
"""A pod with an identity that no list names."""
EXCHANGE = """
import socket, sys
try:
    with socket.create_connection((sys.argv[1], int(sys.argv[2])), 30) as server:
        server.sendall(sys.stdin.buffer.read())
        print(server.makefile().read() if sys.argv[3:] else server.recv(100).decode(), end="")
except OSError as error:
    print(type(error).__name__, end="")
"""
RESET, REFUSED = "ConnectionResetError", "ConnectionRefusedError"


def exchange(caller, host, port, text, *until_closed):
    """What the server replies, or the name of the error."""
    return run(f"kubectl exec --stdin {caller} -- python -c '{EXCHANGE}' {host} {port} {' '.join(until_closed)}", text)


def request(caller, host, port, target="GET /", headers=()):
    lines = [f"{target} HTTP/1.1", f"Host: {host}:{port}", "Connection: close", "Content-Length: 0", *headers, "", ""]
    return exchange(caller, host, port, "\r\n".join(lines), "all")


def status(*arguments, **options):
    """The status code, or the name of the error."""
    return request(*arguments, **options).removeprefix("HTTP/1.1 ").removeprefix("HTTP/1.0 ").partition(" ")[0]


def running(namespace, app):
    pods = json.loads(run(f"kubectl --namespace {namespace} get pods --selector app={app} --output json"))["items"]
    return next(one for one in pods if "deletionTimestamp" not in one["metadata"])


def address(namespace, app):
    return running(namespace, app)["status"]["podIP"]


def start(namespace, *pods):
    apply(namespace, *pods)
    run(f"kubectl --namespace {namespace} wait pod {' '.join(one['metadata']['name'] for one in pods)} --for condition=Ready {TIMEOUT}")


def admission(namespace, annotations):
    """Why such a pod is refused, or an empty string."""
    done = attempt(f"kubectl --namespace {namespace} create --dry-run=server --filename -", json.dumps(pod("new", IDLE, annotations)))
    return done.stderr if done.returncode else ""


def results():
    """How often the callers in `office`, past and present, have logged each result."""
    return Counter(line.split(" ", 3)[3] for line in run(f"cat {KEPT_LOGS}/office_*/caller/*.log").splitlines())


def assert_no_call_failed():
    assert [result for result in results() if not result.startswith("ok 200 ")] == []


@pytest.fixture(scope="module")
def shell():
    build("full")
    with cluster.new_cluster("strict-mtls", FULL), cluster.terminal("strict-mtls") as shell:
        keep = "cp --archive --link --no-clobber /var/log/pods/."
        shell.run(Step(f"rm -rf {KEPT_LOGS}; while sleep 0.5; do {keep} {KEPT_LOGS} || true; done &", ""))
        yield shell


def test_the_guide_fails_no_request_and_each_check_names_what_is_left(shell):
    for step in steps(PAGE):
        if step.command.startswith("pilotfish check"):
            follow_between_reports(shell, step)
        else:
            shell.run(step)
    assert_no_call_failed()
    identities = (f"spiffe://cluster.local/ns/office/sa/{name}" for name in ("web", "report", "legacy"))
    assert set(results()) == {f"ok 200 {caller}" for caller in ("anonymous", *identities)}
    assert cluster.restart_counts() == {}


def follow_between_reports(shell, step):
    """The check also names a pod of the CronJob, if that was created before the last change and is still running."""
    problem = shell.attempt(step)
    if problem is not None and "office/job/report" in problem:
        wait_until(lambda: shell.attempt(step) is None, problem, interval_s=1)
    else:
        assert problem is None, problem


def test_a_pod_without_an_agent_reaches_only_probes_and_metrics(shell):
    unlisted = pod("unlisted", IDLE, {"inject": "true"})
    start("default", pod("plain", IDLE), unlisted)
    orders = address("shop", "orders")
    assert {port: status(PLAIN, orders, port) for port in (8080, 15006)} == {8080: RESET, 15006: RESET}
    assert exchange(PLAIN, address("shop", "ledger"), 7000, "+order\n") == RESET
    assert {status(PLAIN, orders, port) for port in (15001, 15002, 15020, 15030)} == {REFUSED}
    assert {status(PLAIN, orders, 15021, target) for target in ("GET /status", "GET /config", "POST /drain", "POST /cache/purge")} == {
        "404"
    }
    assert status(PLAIN, orders, 15021, "GET /metrics") == "200"
    probe = running("shop", "orders")["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"]
    assert status(PLAIN, orders, 15022, f"GET {probe}") == "200"
    assert status(PLAIN, orders, 15022, f"GET {probe.replace('health', 'orders')}") == "403"


def test_only_listed_identities_get_in(shell):
    claim = ["X-Pilotfish-Identity: spiffe://cluster.local/ns/office/sa/legacy"]
    assert status(UNLISTED, "orders.shop", 80, headers=claim) == "403"
    assert status(UNLISTED, address("shop", "orders"), 8080) == "403"
    assert request(WEB, "orders.shop", 80, headers=claim).endswith("/ns/office/sa/web")
    callers = (UNLISTED, WEB, "--namespace shop deployment/orders --container orders")
    ledger = address("shop", "ledger")  # DNS may still have its previous one
    assert [exchange(caller, ledger, 7000, "+order\n") for caller in callers] == [RESET, RESET, "+ok\n"]


def test_a_port_on_loopback_is_only_for_its_pod_which_reaches_itself_at_every_address(shell):
    servers = "python -m http.server 9000 --bind 127.0.0.1 & python -m http.server 8080"
    start("shop", pod("local", {"image": IMAGE, "command": ["sh", "-c", servers], "readinessProbe": {"tcpSocket": {"port": 8080}}}))
    own, itself = address("shop", "local"), "--namespace shop local --container app"
    wait_until(lambda: status(itself, "127.0.0.1", 9000) == "200", "the server on loopback", interval_s=1)
    assert [status(itself, host, 8080) for host in (own, "local", "localhost")] == ["200"] * 3
    assert (status(WEB, own, 8080), status(WEB, own, 9000), status(PLAIN, own, 9000)) == ("200", "503", RESET)


def test_connections_to_a_server_that_is_down_are_refused_until_it_is_back(shell):
    """The caller's agent finds that out with its first connection, after the server's agent has, if that is running."""
    apply("shop", cluster.service("late", 7000, 7000))
    lookup = "python -c 'import socket; print(socket.gethostbyname(\"late.shop\"))'"
    service = eventually(f"kubectl exec {WEB} -- {lookup}").strip()
    assert [exchange(WEB, service, 7000, "+order\n") for _ in range(2)] == [RESET, REFUSED]
    start("shop", pod("late", IDLE))
    own = address("shop", "late")
    wait_until(lambda: exchange(WEB, own, 7000, "+order\n") == REFUSED, "a refusal", interval_s=1)
    server = 'import socketserver as s; s.TCPServer(("", 7000), lambda client, *_: client.sendall(client.recv(100))).serve_forever()'
    detached = 'exec python -c "$0" > /dev/null 2>&1'
    run(f"kubectl --namespace shop exec late --container app -- setsid --fork sh -c '{detached}' '{server}'")
    wait_until(lambda: exchange("--namespace shop late --container app", "127.0.0.1", 7000, "+up\n") == "+up\n", "the server", interval_s=1)
    assert exchange(PLAIN, own, 7000, "+order\n") == RESET
    assert [exchange(WEB, host, 7000, "+order\n") for host in (own, service)] == ["+order\n"] * 2


def test_the_first_connection_to_postgresqls_port_is_refused_unless_a_server_can_take_it(shell):
    apply("shop", cluster.service("db", 5432, 5432))
    lookup = "python -c 'import socket; print(socket.gethostbyname(\"db.shop\"))'"
    service = eventually(f"kubectl exec {WEB} -- {lookup}").strip()
    echo = 'import socketserver as s; s.TCPServer(("", 5432), lambda client, *_: client.sendall(client.recv(100))).serve_forever()'
    stopped, serving = pod("stopped", IDLE), pod("serving", {"image": IMAGE, "command": ["python", "-c", echo]})
    for one in (stopped, serving):
        one["metadata"]["labels"] = {"app": "db"}
    start("shop", stopped)
    assert [exchange(WEB, host, 5432, "+order\n") for host in (address("shop", "db"), service)] == [REFUSED] * 2
    start("shop", serving)
    wait_until(lambda: exchange(WEB, service, 5432, "+order\n") == "+order\n", "the server", interval_s=1)
    assert {exchange(WEB, service, 5432, "+order\n") for _ in range(10)} == {"+order\n"}  # the agent retries at the other endpoint
    run("kubectl --namespace shop delete pods --selector app=db")
    eventually("iptables-save", "shop/db has no endpoints")  # until then, kube-proxy sends a SYN to a pod that is gone
    assert exchange(WEB, service, 5432, "+order\n") == REFUSED


@pytest.mark.parametrize(
    "annotations",
    [
        {"mtls": "permissive"},
        {"inject": "false"},
        {"allow-callers": "/ns/default/*"},
        {"exclude-inbound-ports": "8080"},
        {"redirect": "none", "inbound-port": "8080"},
    ],
    ids=lambda annotations: next(iter(annotations)),
)
def test_a_pod_cannot_lower_the_floor(shell, annotations):
    assert "enforce" in admission("shop", annotations)


def test_only_the_kubelet_runs_hooks(shell):
    """The kubelet starts a container after the previous one's `postStart`, so the server listens before the HTTP hooks run."""
    listens = {"exec": {"command": ["bash", "-c", "until echo > /dev/tcp/127.0.0.1/8080; do sleep 0.1; done"]}}
    server = {"image": IMAGE, "command": ["python", "-m", "http.server", "8080"], "lifecycle": {"postStart": listens}}
    hooked = pod("hooked", server, terminationGracePeriodSeconds=12)
    hooks = {kind: {"httpGet": {"path": f"/?{kind}", "port": 8080}} for kind in ("postStart", "preStop")}
    hooked["spec"]["containers"].append({"name": "worker", "lifecycle": hooks, **IDLE})
    start("shop", hooked)
    host, log = address("shop", "hooked"), f"cat {KEPT_LOGS}/shop_hooked_*/app/0.log"
    for hook in running("shop", "hooked")["spec"]["containers"][1]["lifecycle"].values():
        token = [f"{header['name']}: {header['value']}" for header in hook["httpGet"]["httpHeaders"]]
        for headers in ((), token):
            assert status(PLAIN, host, 15021, "GET /healthz", ["User-Agent: kube-probe/1.34"]) == "200"
            assert status(PLAIN, host, 15022, f"GET {hook['httpGet']['path']}", headers) == "403"
    assert [eventually(log, "postStart").count(kind) for kind in hooks] == [1, 0]
    run("kubectl --namespace shop delete pod hooked --wait=false")
    assert [eventually(log, "preStop").count(kind) for kind in hooks] == [1, 1]


def test_running_pods_follow_their_caller_list(shell):
    start("default", pod("open", {"image": IMAGE, "command": ["python", "orders.py"]}, {"inject": "true"}))
    host = address("default", "open")
    changes = (
        ("namespace default pilotfish.io/allow-callers=/ns/shop/*", "403"),
        ("pod open pilotfish.io/allow-callers=/ns/office/sa/web", "200"),
        ("pod open pilotfish.io/allow-callers-", "403"),
        ("namespace default pilotfish.io/allow-callers-", "200"),
    )
    for change, expected in changes:
        run(f"set -o noglob; kubectl annotate {change}")
        wait_until(lambda expected=expected: status(WEB, host, 8080) == expected, change)


@pytest.mark.parametrize("mtls", ["disabled", "permissive"])
def test_a_companys_proxy_and_its_exceptions_come_from_a_config_map(shell, mtls):
    """The proxy replies to everything itself."""
    name = f"behind-proxy-{mtls}"
    apply("default", cluster.service("company-proxy", 3128, 8080))
    start("default", pod("company-proxy", {"image": IMAGE, "command": ["python", "orders.py"]}))
    variables = {"HTTP_PROXY": "http://company-proxy:3128", "NO_PROXY": ".invalid"}
    apply("default", {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "proxy"}, "data": variables})
    start("default", pod(name, {**IDLE, "envFrom": [{"configMapRef": {"name": "proxy"}}]}, {"inject": "true", "mtls": mtls}))
    get = f"kubectl exec {name} --container app -- python -c 'import sys, urllib.request as http; print(http.urlopen(sys.argv[1]).read())'"
    eventually(f"{get} http://outside.example/", "anonymous")
    assert "Name or service not known" in attempt(f"{get} http://inside.invalid/").stderr


def test_without_the_injector_only_pods_that_ask_for_no_protection_start(shell):
    scale = "kubectl --namespace pilotfish scale deployment/pilotfish-injector --replicas"
    run("kubectl create namespace relaxed && kubectl label namespace relaxed pilotfish.io/inject=enabled")
    run(f"{scale} 0 && kubectl --namespace pilotfish wait --for=delete pod --selector app.kubernetes.io/component=injector {TIMEOUT}")
    try:
        assert "the injector is unavailable" in admission("shop", {})
        for namespace in ("relaxed", "default"):
            for annotations in ({"mtls": "strict"}, {"allow-callers": "/ns/shop/*"}, {"inbound-port": "8080"}, {"config": "own"}):
                assert "ask for protection" in admission(namespace, annotations)
        start("relaxed", pod("unprotected", IDLE))
        assert [status(caller, "orders.shop", 80) for caller in (WEB, UNLISTED, PLAIN)] == ["200", "403", RESET]
        shell.run(Step("pilotfish check --kubernetes || true", ""))
        assert "scaled to zero" in shell.output_of("check")
    finally:
        run(f"{scale} 2")
        await_rollouts("pilotfish")


def test_only_the_named_namespaces_join_the_platform(shell):
    """With the values of the production page's "Try it"."""
    run("kubectl create namespace games && kubectl label namespace games pilotfish.io/inject=enabled")
    values = {
        "coordinator": {"enabled": True, "replicas": 1},
        "platform": {"enabled": True, "replicas": 1},
        "fleet": {"namespaces": ["games"]},
    }
    run(f"helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values --wait {TIMEOUT} --values -", json.dumps(values))
    await_rollouts("pilotfish")
    for namespace in ("games", "relaxed"):
        start(namespace, pod("game", {**IDLE, "image": FULL}))
    member, other = (f"--namespace {namespace} game --container app" for namespace in ("games", "relaxed"))
    sdk = "-- python -c 'import pilotfish, sys; sidecar = pilotfish.Sidecar(); print(eval(sys.argv[1]))'"
    writes = ("sidecar.kv.put('turn', 'private')", "sidecar.documents.document('players', 'ann').put({'note': 'private'})")
    reads = ("sidecar.kv.get('turn')", "sidecar.documents.document('players', 'ann').get()")
    for write, read in zip(writes, reads, strict=True):
        eventually(f'kubectl exec {member} {sdk} "{write}"')
        eventually(f'kubectl exec {member} {sdk} "{read}"', "private")
        assert "AgentUnreachable" in attempt(f'kubectl exec {other} {sdk} "{read}"').stderr
    holders = "kubectl get secrets --all-namespaces --field-selector metadata.name=pilotfish-sidecar --output jsonpath={..namespace}"
    assert run(holders).split() == ["games", "pilotfish"]
    assert [status(caller, "127.0.0.1", 15020, "POST /consensus/remove") for caller in (member, other)] == ["403", "403"]
    assert {status(caller, "pilotfish-coordinator.pilotfish", 15040, "GET /v1/agents") for caller in (PLAIN, other)} == {"401"}


def test_the_guides_callers_noticed_none_of_this(shell):
    before = results().total()
    wait_until(lambda: results().total() > before, "another call", WAIT_S, interval_s=1)
    assert_no_call_failed()
    assert cluster.restart_counts() == {}
