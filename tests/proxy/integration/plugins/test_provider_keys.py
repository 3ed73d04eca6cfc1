"""`auth` follows an identity provider's key set through rotations and outages."""

import asyncio
import json
import threading
import time
from contextlib import ExitStack, contextmanager

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from agent.hooks import RequestChanges, testing
from plugins.auth import Auth
from plugins.auth.provider_keys import REFRESH_S, RETRY_S
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

OURS = {"issuer": "id", "audience": "web"}
URL = "https://id.example/keys"
KEYS = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("old", "new", "forged")}


def key_set(*names):
    return json.dumps({"keys": [{**jwt.algorithms.ECAlgorithm.to_jwk(KEYS[name].public_key(), True), "kid": name} for name in names]})


def bearer(name):
    claims = {"sub": "ann", "iss": "id", "aud": "web", "exp": time.time() + 900}
    return "Bearer " + jwt.encode(claims, jwt.Key.load(KEYS[name], "ES256"), "ES256", {"kid": name})


class Rig:
    def __init__(self, *names):
        self.context = testing.Recorder()
        self.context.downloads[URL] = key_set(*names).encode()
        self.plugin = testing.configured(Auth, {"jwt": {"algorithms": ["ES256", "HS256"], "jwks_url": URL, **OURS}})
        self.plugin.start(self.context)
        self.clock = time.monotonic()
        self.plugin._provider_keys.now = lambda: self.clock

    def fetches_after(self, seconds):
        self.clock += seconds
        self.plugin.on_tick(self.clock)
        work, self.context.work = self.context.work, []
        for fetch in work:
            asyncio.run(fetch)
        return len(work)

    def admits(self, name):
        """Whether the token passes without waiting."""
        result = self.plugin.on_request(testing.request("/", {"Authorization": bearer(name)}))
        if asyncio.iscoroutine(result):
            result.close()
        return isinstance(result, RequestChanges)


@contextmanager
def agent_with(provider, web, plugins=()):
    auth = {"name": "auth", "config": {"jwt": {"algorithms": ["ES256"], "jwks_url": f"http://{provider.address}/keys", **OURS}}}
    tags = [{"rules": [{"request": {"set": {name: "1"}}}]} for name in ("X-Before", "X-After")]
    before = {"name": "before", "path": str(ROOT / "plugins/header_rules/__init__.py"), "config": tags[0]}
    plugins = [before, auth, {"name": "header_rules", "config": tags[1]}, *plugins]
    with AgentProcess({"services": {"web": {"hosts": ["web"], "endpoints": [web.address]}}, "plugins": plugins}) as agent:
        wait_until(lambda: agent.call("/readyz")[0] == 200, "the keys")
        yield agent


def send(agent, name):
    return RawClient(agent.egress).send(f"GET / HTTP/1.1\r\nHost: web\r\nAuthorization: {bearer(name)}\r\n\r\n".encode())


@pytest.mark.parametrize("has_async_plugin", [False, True])
def test_a_new_key_passes_amid_unknown_ones_which_delay_no_known_token(tmp_path, has_async_plugin):
    path = tmp_path / "waits.py"
    path.write_text("from agent.hooks import Plugin\nclass Waits(Plugin):\n    async def on_request(self, request): ...\n")
    others = [{"name": "waits", "path": str(path)}] if has_async_plugin else []
    may_respond = threading.Event()

    def rotated(_):
        may_respond.wait(30)
        return response(key_set("old", "new"))

    with (
        Upstream(response(key_set("old"))) as provider,
        Upstream() as web,
        agent_with(provider, web, others) as agent,
        ExitStack() as stack,
    ):
        provider.handler = rotated
        *forged, new = [stack.enter_context(send(agent, name)) for name in [*["forged"] * 30, "new"]]
        send(agent, "forged").reset()
        assert stack.enter_context(send(agent, "old")).reply().status == 200
        may_respond.set()
        assert new.reply().status == 200
        assert {client.reply().status for client in forged} == {401}
        assert len(provider.requests) <= 3
        assert [(seen.header("x-before"), seen.header("x-after")) for seen in web.requests] == [("1", "1")] * 2


def test_an_unknown_key_gets_503_while_the_provider_is_down():
    with Upstream(response(key_set("old"))) as provider, Upstream() as web, agent_with(provider, web) as agent:
        provider.handler = lambda _: response("down", status=500)
        with send(agent, "new") as new, send(agent, "old") as old:
            assert (new.reply().status, old.reply().status) == (503, 200)


def test_a_withdrawn_key_stops_working_at_the_next_refresh():
    rig = Rig("old", "new")
    assert rig.fetches_after(0) == 1 and rig.admits("old")
    rig.context.downloads[URL] = key_set("new").encode()
    assert rig.fetches_after(REFRESH_S + 1) == 1
    assert (rig.admits("old"), rig.admits("new")) == (False, True)


@pytest.mark.parametrize("body", [None, b"<html>", b"[]", b'{"keys": []}', b'{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}'])
def test_the_last_good_keys_outlast_an_outage(body):
    rig = Rig("old")
    rig.fetches_after(0)
    rig.context.downloads[URL] = body
    assert [rig.fetches_after(REFRESH_S + 1), rig.fetches_after(RETRY_S + 1)] == [1, 1]
    assert rig.admits("old")
    assert [event for event, _ in rig.context.events] == ["keys fetched", "keys not fetched"]


@pytest.mark.parametrize("url", ["id.example/keys", "file:///keys.json", "https://", "https://id.example:port/"])
def test_a_bad_url_is_refused(url):
    with pytest.raises(ValueError, match=r"jwt\.jwks_url: found"):
        testing.configured(Auth, {"jwt": {"algorithms": ["ES256"], "jwks_url": url}})


def test_an_agent_starts_without_its_provider_and_refuses_tokens_until_then():
    replies = [response("down", status=503)]
    with Upstream(lambda _: replies[-1]) as provider, Upstream() as web:
        auth = {"name": "auth", "config": {"jwt": {"algorithms": ["ES256"], "jwks_url": f"http://{provider.address}/keys", **OURS}}}
        config = {"services": {"web": {"hosts": ["web"], "endpoints": [web.address]}}, "plugins": [auth]}
        with AgentProcess(config) as agent, RawClient(agent.egress) as client:
            token = f"Authorization: {bearer('old')}"
            refusal = client.get("/", "web", token)
            assert refusal.status == 503 and b"keys have not arrived" in refusal.body
            wait_until(lambda: agent.event("keys not fetched"), "the log line")
            assert "503" in agent.event("keys not fetched")["error"]
            assert agent.event("keys not fetched")["level"] == "warning"
            assert agent.call("/readyz/outbound")[0] == 200
            replies.append(response(key_set("old")))
            wait_until(lambda: client.get("/", "web", token).status == 200, "the keys")


def test_an_agent_admits_tokens_as_soon_as_it_is_ready():
    replies = [response("down", status=503)]
    with Upstream(lambda _: replies[-1]) as provider, Upstream() as web:
        auth = {"name": "auth", "config": {"jwt": {"algorithms": ["ES256"], "jwks_url": f"http://{provider.address}/keys", **OURS}}}
        config = {"services": {"web": {"hosts": ["web"], "endpoints": [web.address]}}, "plugins": [auth]}
        with AgentProcess(config) as agent, RawClient(agent.egress) as client:
            assert agent.call("/readyz")[0] == 503
            replies.append(response(key_set("old")))
            wait_until(lambda: agent.call("/readyz")[0] == 200, "readiness")
            assert client.get("/", "web", f"Authorization: {bearer('old')}").status == 200


def test_a_provider_that_stays_down_keeps_the_agent_unready():
    rig = Rig()
    assert rig.fetches_after(0) == 1 and rig.plugin.awaits_keys()
    assert rig.fetches_after(REFRESH_S) == 1 and rig.plugin.awaits_keys()
