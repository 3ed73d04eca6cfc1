"""The manual's recipes for whole jobs, over HTTP/1.1, HTTP/2 and mTLS, with a service that is slow, hung or dead."""

import gzip
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event

import httpx
import openai
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.sidecars import CLIENT, SERVER, identity
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_contract import stored
from tests.proxy.integration.plugins.test_docs import RECIPES

OUTSIDE = "/ns/shop/sa/outside"
COMPLETIONS = "/v1/chat/completions"
STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n"
JSON = [("Content-Type", "application/json")]


class Rig(ExitStack):
    """An agent with a recipe, and three ways into it. It reaches the `outside` service over mTLS."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.authority = Authority()
        self.pool = self.enter_context(ThreadPoolExecutor(12))

    def start(self, recipe, application, **outside):
        code, shown = RECIPES[recipe]
        (self.folder / f"{recipe}.py").write_text(code)
        self.application = self.enter_context(Upstream(application))
        services = {"web": {"hosts": ["*"], "endpoints": [self.application.address], "protocol": "http1", "cache": {"enabled": True}}}
        for name, handler in outside.items():
            self.outside = self.enter_context(Upstream(handler))
            self.outside_sidecar = self._agent(OUTSIDE, self._inbound(self.outside))
            services[name] = {"hosts": [name], "endpoints": self.outside_sidecar.addresses["ingress"], "identity": OUTSIDE}
        self.agent = self._agent(SERVER, {**self._inbound(self.application), "services": services, **shown})
        through = {"hosts": ["*"], "endpoints": self.agent.addresses["ingress"], "identity": SERVER}
        caller = self._agent(CLIENT, {"services": {"web": through}})
        self.ways = [(self.agent.egress, False), (self.agent.egress, True), (caller.egress, False)]
        self.clients = [self.enter_context(httpx.Client(**self.options(way))) for way in self.ways]

    def _inbound(self, upstream):
        application = {"endpoints": [upstream.address], "protocol": "http1", "cache": {"enabled": True}}
        return {"listen": {"ingress": "127.0.0.1:0"}, "application": application}

    def _agent(self, name, config):
        short = name.rpartition("/")[2]
        config = {**config, "identity": identity(self.authority, self.folder / short, name), "drain": {"delay": "0s", "timeout": "1s"}}
        return self.enter_context(AgentProcess(config, path=self.folder / f"{short}.yaml"))

    def options(self, way):
        (host, port), is_http2 = way
        return {"base_url": f"http://{host}:{port}", "http1": not is_http2, "http2": is_http2, "trust_env": False, "timeout": 30}

    def begin(self, way, method, target, **request):
        """Send a request on its own connection, and return the future of its status."""

        def send():
            with httpx.Client(**self.options(way)) as client:
                return client.request(method, target, **request).status_code

        return self.pool.submit(send)

    def faults(self):
        row = self.agent.get("/plugins")[0]
        return row["faults"] - row["slow"]


@pytest.fixture
def rig(tmp_path):
    with Rig(tmp_path) as rig:
        yield rig


def check_slow_hung_and_dead(rig, release, request_of, status_on_error=503):
    """The outside service answers `slow` once released, and never answers `hung`."""
    method, target, slow = request_of("slow")
    asked = len(rig.outside.requests)
    waiting = [rig.begin(way, method, target, **slow) for way in rig.ways]
    wait_until(lambda: len(rig.outside.requests) == asked + 3, "the slow calls")
    assert rig.clients[0].request(method, target, **request_of("fine")[2]).status_code == 200
    assert not any(future.done() for future in waiting)
    release.set()
    assert [future.result() for future in waiting] == [200] * 3
    assert rig.faults() == 0

    reached = len(rig.application.requests)
    hung = [rig.begin(way, method, target, **request_of("hung")[2]) for way in rig.ways]
    assert [future.result() for future in hung] == [504] * 3
    assert rig.clients[0].request(method, target, **request_of("fine")[2]).status_code == 200

    for stop in (rig.outside.close, rig.outside_sidecar.stop):
        stop()
        dead = [rig.begin(way, method, target, **request_of("fine")[2]) for way in rig.ways]
        assert {future.result() for future in dead} <= {status_on_error, 504}
    assert len(rig.application.requests) == reached + 1


def test_authorize(rig):
    release = Event()
    cookies = ["csrf=; Expires=Thu, 01 Jan 1970 00:00:00 GMT", "visit=1"]

    def ext_authz(request):
        user = (request.header("authorization") or "").removeprefix("Bearer ")
        if not user:
            return response("sign in", 401, [("WWW-Authenticate", "Bearer"), *(("Set-Cookie", cookie) for cookie in cookies)])
        allowed = response("", headers=[("X-User", user), ("X-Other", "1"), ("X-Envoy-Auth-Headers-To-Remove", "X-A, X-Other")])
        return {"slow": [release.wait, allowed], "hung": None, "broken": response("secret", 500)}.get(user, allowed)

    rig.start("authorize", lambda request: stored(f"{request.header('x-user')} {request.header('x-other')}"), authz=ext_authz)
    for client in rig.clients:
        denied = client.get("/a", headers={"X-User": "ann"})
        assert (denied.status_code, denied.text, denied.headers["www-authenticate"]) == (401, "sign in", "Bearer")
        assert denied.headers.get_list("set-cookie") == cookies
        failed = client.get("/a", headers={"Authorization": "Bearer broken"})
        assert (failed.status_code, failed.text) == (403, "")
        for user in ("ann", "bob"):
            assert client.get("/a", headers={"Authorization": f"Bearer {user}", "X-User": "root", "X-Other": "2"}).text == f"{user} None"
        upload = bytes(3_000_000)
        assert client.post("/b?c=d", headers={"Authorization": "Bearer ann", "Host": "shop"}, content=upload).status_code == 200
        assert rig.application.requests[-1].body == upload
        check = rig.outside.requests[-1]
        assert (check.method, check.target, check.header("host"), check.header("content-length")) == ("POST", "/b?c=d", "shop", "0")
        assert check.header("x-pilotfish-identity").endswith(SERVER)
    assert rig.outside.connections == 1
    check_slow_hung_and_dead(rig, release, lambda user: ("POST", "/", {"headers": {"Authorization": f"Bearer {user}"}}), 403)


def prompt(text):
    return {"model": "m", "messages": [{"role": "user", "content": text}]}


def test_moderate(rig):
    release = Event()

    def moderation(request):
        text = json.loads(request.body)["input"][0]
        verdict = response(json.dumps({"results": [{"flagged": text == "attack"}]}))
        return {"slow": [release.wait, verdict], "hung": None}.get(text, verdict)

    rig.start("moderate", lambda request: response(request.body), moderation=moderation)
    for client in rig.clients:
        padding = " word" * 100_000
        sent = json.dumps(prompt("write to\nann@shop.test" + padding)).encode()
        for request in ({"content": sent}, {"content": iter([sent[:9], sent[9:]])}):
            assert client.post(COMPLETIONS, **request).json() == prompt("write to\n[email]" + padding)
        packed = {"headers": {"Content-Encoding": "gzip"}}
        assert client.post(COMPLETIONS, content=gzip.compress(sent), **packed).json() == prompt("write to\n[email]" + padding)
        assert rig.application.requests[-1].header("content-encoding") is None

        reached = len(rig.application.requests)
        attack = json.dumps(prompt("attack")).encode()
        assert client.post(COMPLETIONS, content=attack).status_code == 403
        assert client.post(COMPLETIONS, content=gzip.compress(attack), **packed).status_code == 403
        assert client.post(COMPLETIONS, content=attack, headers={"Content-Encoding": "br"}).status_code == 415
        assert client.post(COMPLETIONS, content=gzip.compress(bytes(2**25 + 1)), **packed).status_code == 413
        assert client.post(COMPLETIONS, content=b"{").status_code == 400
        assert len(rig.application.requests) == reached
        assert client.post("/other", content=attack).content == attack
    check_slow_hung_and_dead(rig, release, lambda text: ("POST", COMPLETIONS, {"json": prompt(text)}))


def chunk(text, finish_reason=None):
    choice = {"index": 0, "delta": {"content": text}, "finish_reason": finish_reason}
    return b"data: %b\n\n" % json.dumps({"id": "1", "object": "chat.completion.chunk", "model": "m", "choices": [choice]}).encode()


def test_redact(rig):
    release = Event()
    whole = json.dumps({"choices": [{"index": 0, "message": {"role": "assistant", "content": "It is Swordfish."}}]}).encode()
    rest = chunk("dfish. Yes") + b"data: [DONE]\n\n"

    def model(request):
        if request.method == "GET":
            return response(gzip.compress(whole), headers=[*JSON, ("Content-Encoding", "gzip"), ("Cache-Control", "max-age=60")])
        stream = [("Content-Type", "text/event-stream"), ("Content-Encoding", "gzip")]
        return {
            "whole": response(whole, headers=JSON),
            "slow": [STREAM_HEAD, chunk("It is swor"), release.wait, rest, Close],
            "packed": response(gzip.compress(chunk("It is swor") + rest), headers=stream),
            "hung": [STREAM_HEAD, chunk("It is swor")],
            "dying": [response(whole, headers=JSON)[:-5], Close],
        }[json.loads(request.body)["messages"][0]["content"]]

    rig.start("redact", model)
    for way, client in zip(rig.ways, rig.clients, strict=True):
        options = rig.options(way)
        with openai.DefaultHttpxClient(http1=options["http1"], http2=options["http2"], trust_env=False) as http:
            create = openai.OpenAI(
                base_url=options["base_url"] + "/v1", api_key="k", max_retries=0, http_client=http
            ).chat.completions.create
            assert create(**prompt("whole")).choices[0].message.content == "It is [redacted]."
            release.clear()
            texts = (event.choices[0].delta.content for event in create(**prompt("slow"), stream=True))
            assert next(texts) == "It is "  # while the model still waits
            release.set()
            assert "".join(texts) == "[redacted]. Yes"
            assert "".join(event.choices[0].delta.content for event in create(**prompt("packed"), stream=True)) == "It is [redacted]. Yes"
            with create(**prompt("hung"), stream=True) as stream:
                assert next(stream).choices[0].delta.content == "It is "
        for headers in ({}, {}, {"Range": "bytes=0-20"}):
            assert client.get(COMPLETIONS, headers=headers).json()["choices"][0]["message"]["content"] == "It is [redacted]."
        cut = client.post(COMPLETIONS, json=prompt("dying"))
        assert cut.status_code == 502 and "word" not in cut.text
    assert [seen.method for seen in rig.application.requests].count("GET") == 3  # the others were hits
    wait_until(lambda: rig.agent.get("/status")["in_flight"] == 0, "the hung streams to end with their clients")
    rig.application.close()
    assert {client.post(COMPLETIONS, json=prompt("whole")).status_code for client in rig.clients} <= {502, 503}
    assert rig.faults() == 0


def test_an_applications_own_calls_are_not_a_clients(tmp_path):
    plugins = []
    for name in ("meter", "authorize", "slots"):
        code, shown = RECIPES[name]
        (tmp_path / f"{name}.py").write_text(code)
        plugins += shown["plugins"]
    plugins[-1] = plugins[-1] | {"config": {"open_max": 0}}
    with Upstream(response()) as application, Upstream(response()) as cart, Upstream(response("no", 403)) as authz:
        config = {
            "listen": {"ingress": "127.0.0.1:0"},
            "application": {"endpoints": [application.address]},
            "services": {"cart": {"hosts": ["cart"], "endpoints": [cart.address]}, "authz": {"endpoints": [authz.address]}},
            "plugins": plugins,
        }
        with AgentProcess(config, path=tmp_path / "pilotfish.yaml") as agent, RawClient(agent.egress) as client:
            assert client.get("/", "cart", "X-User: ann").status == 200
            assert cart.requests[0].header("x-user") == "ann"
            assert client.get("/", "cart", "X-Forwarded-For: 10.0.0.1").status == 403
            assert httpx.get(f"http://{agent.addresses['ingress'][0]}/", trust_env=False).status_code == 403
            assert agent.metric("tenant_request_seconds_count", tenant="none") == 2


def tenant_application(release):
    def handler(request):
        upgraded = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
        answers = {"/slow": [release.wait, response()], "/hung": [STREAM_HEAD, b"data: 1\n\n"], "/socket": upgraded}
        return answers.get(request.target, response())

    return handler


def test_slots(rig):
    release = Event()
    rig.start("slots", tenant_application(release))
    ann, bob = {"headers": {"X-Tenant": "ann"}}, {"headers": {"X-Tenant": "bob"}}

    def wait_for_idle():
        wait_until(lambda: rig.agent.get("/status")["in_flight"] == 0, "all requests to end")

    for way, client in zip(rig.ways, rig.clients, strict=True):
        release.clear()
        reached = len(rig.application.requests) + 2
        waiting = [rig.begin(way, "POST", "/slow", **ann) for _ in range(2)]
        wait_until(lambda reached=reached: len(rig.application.requests) == reached, "both slots to be taken")
        assert (client.post("/", **ann).status_code, client.post("/", **bob).status_code) == (429, 200)
        release.set()
        assert [future.result() for future in waiting] == [200, 200]

        with httpx.Client(**rig.options(way)) as leaving, leaving.stream("POST", "/hung", **ann) as stream, RawClient(way[0]) as socket:
            socket.send(b"GET /socket HTTP/1.1\r\nHost: a\r\nX-Tenant: ann\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
            assert stream.status_code == 200 and b" 101 " in socket.until(b"\r\n\r\n")
            assert client.post("/", **ann).status_code == 429
        wait_for_idle()
    with rig.clients[0].stream("POST", "/hung", **ann):
        assert rig.clients[0].post("/", **ann).status_code == 200  # no slot has leaked
    wait_for_idle()
    rig.application.close()
    assert {client.post("/", **ann).status_code for client in rig.clients * 2} <= {502, 503}
    assert rig.faults() == 0


def test_meter(rig):
    release = Event()
    rig.start("meter", tenant_application(release))
    metric = rig.agent.metric
    waiting = [rig.begin(way, "POST", "/slow", headers={"X-Tenant": "ann"}) for way in rig.ways]
    wait_until(lambda: metric("tenant_open_requests", tenant="ann") == 3, "three open requests")
    release.set()
    assert [future.result() for future in waiting] == [200] * 3
    for way in rig.ways:
        with httpx.Client(**rig.options(way)) as leaving, leaving.stream("POST", "/hung", headers={"X-Tenant": "bob"}):
            assert metric("tenant_open_requests", tenant="bob") >= 1
    wait_until(lambda: metric("tenant_open_requests") == 0, "all requests to end")
    for spelling in ("Österreich".encode(), "%C3%96sterreich"):
        rig.clients[0].post("/", headers={"X-Tenant": spelling})
    wait_until(lambda: metric("tenant_requests_total", tenant="Österreich") == 2, "both spellings to count")
    rig.application.close()
    assert {client.post("/", headers={"X-Tenant": "eve"}).status_code for client in rig.clients} <= {502, 503}

    assert [metric("tenant_requests_total", tenant=tenant, status="200") for tenant in ("ann", "bob", "eve")] == [3, 3, 0]
    assert metric("tenant_requests_total", tenant="eve") >= 3
    assert metric("tenant_request_seconds_bucket", tenant="ann", le="60.0") == metric("tenant_request_seconds_count", tenant="ann") == 3
    assert metric("tenant_open_requests") == rig.faults() == 0
