"""Every way to change a request's destination, on every protocol, with `auth`, keys, limits and the cache."""

import asyncio
import itertools
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from socket import create_connection
from typing import NamedTuple

import httpx
import jwt
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from tests.harness.agent import AgentProcess
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("destinations")
SECRET = "a-secret-of-at-least-32-characters"
MIRRORS = ("route-mirror", "plugin-mirror")
WAYS = ("split", "share", "canary", "models", "models-split", "fallback", *MIRRORS)
INHERITING = ("split", "share", "canary", "route-mirror")
FEATURES = ("own-key", "no-key", "reserved", "requests", "tokens", "first-tokens", "cache")
HTTP = ("http1", "http2")
USAGE = {"usage": {"input_tokens": 500, "output_tokens": 500}}
PER_USER = {"per": "1000h", "key": "header:X-User"}
CALLS = [*itertools.product(WAYS, HTTP), *((way, "websocket") for way in WAYS if way not in ("fallback", *MIRRORS))]


class Seen(NamedTuple):
    user: str
    headers: dict


class Provider(RawTestServer):
    """Records each request under the user in its User-Agent, which every provider gets."""

    def __init__(self, status=200):
        super().__init__(self.respond)
        self.status = status
        self.seen = []

    async def respond(self, request):
        await request.read()
        headers = {name.lower(): ", ".join(request.headers.getall(name)) for name in request.headers}
        self.seen.append(Seen(headers["user-agent"], headers))
        if "upgrade" not in headers:
            return web.json_response(USAGE, status=self.status, headers={"Cache-Control": "public, max-age=600"})
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.send_json({"type": "response.done", "response": USAGE})
        await socket.receive()
        return socket

    def of(self, user):
        return [seen.headers for seen in self.seen if seen.user == user]

    def service(self, **settings):
        steady = {"outlier": {"enabled": False}, "retries": {"attempts": 0}, "protocol": "http1"}
        return {"endpoints": [f"127.0.0.1:{self.port}"], "model_api": {"metrics_path": ""}, **steady, **settings}


def second_service(provider, way, feature):
    service = provider.service(cache={"enabled": feature == "cache"})
    if feature != "no-key":
        service["request_headers"] = {"set": {"X-Api-Key": "second-key"}}
    if feature in ("requests", "tokens"):
        service["rate_limits"] = [{feature: 2 if feature == "requests" else 1_500, **PER_USER}]
    if feature == "first-tokens" and way == "canary":
        del service["model_api"]
    return service


def configuration(first, broken, second, strips):
    services, canaries, mirrors, rules = {}, [], [], []
    for way, feature in itertools.product(WAYS, FEATURES):
        name, to = f"{way}-{feature}", f"{way}-{feature}-second"
        services[to] = second_service(second, way, feature)
        provider = broken if way == "fallback" else first
        source = services[name] = provider.service(hosts=[name], request_headers={"set": {"Authorization": "Bearer first-key"}})
        if feature == "first-tokens":
            source["rate_limits"] = [{"tokens": 1_500, **PER_USER}]
        if feature in ("reserved", "cache"):
            rules.append({"match": {"services": [to]}, "claims": {"plan": ["paid"]}})
        entry = {"service": to, "weight": 1}
        match way:
            case "split":
                source["routes"] = [{"split": [entry]}]
            case "share":
                source["routes"] = [{"split": [{**entry, "request_headers": {"add": {"X-Share": "1"}}}]}]
            case "canary":
                canaries.append({"match": {"services": [name]}, "to": to, "share": 1})
            case "models":
                source["model_api"]["models"] = {"m": to}
            case "models-split":
                source["model_api"]["models"] = {"m": f"{name}-between"}
                services[f"{name}-between"] = {"routes": [{"split": [entry]}]}
            case "fallback":
                source["model_api"]["fallback"] = to
            case "route-mirror":
                source["routes"] = [{"mirror": [{"service": to}]}]
            case "plugin-mirror":
                mirrors.append({"match": {"services": [name]}, "to": to})
    tokens = {"algorithms": ["HS256"], "secret": SECRET, "claims_to_headers": {"sub": "X-User"}}
    plugins = {
        "canary": {"canaries": canaries},
        "auth": {"jwt": tokens, "rules": rules, "strip_credentials": strips},
        "mirror": {"mirrors": mirrors},
    }
    return {"services": services, "plugins": [{"name": name, "config": config, "budget": "10s"} for name, config in plugins.items()]}


class Rig(NamedTuple):
    agent: AgentProcess
    first: Provider
    second: Provider
    clients: dict
    strips: bool

    def call(self, host, protocol, user, plan="paid", method="POST"):
        """Return the status of a call that also forges another identity each time."""
        token = jwt.encode({"sub": user, "plan": plan, "exp": time.time() + 900}, jwt.Key.load(SECRET, "HS256"))
        headers = {"Authorization": f"Bearer {token}", "X-User": f"forged-{uuid.uuid4()}"}
        if protocol == "websocket":
            return self.open_socket(host, headers, user)
        body = {"model": "m", "messages": [{"role": "user", "content": "Hello"}]} if method == "POST" else None
        headers |= {"Host": host, "User-Agent": user}
        return self.clients[protocol].request(method, f"{self.agent.url}/v1/chat/completions", headers=headers, json=body).status_code

    def open_socket(self, host, headers, user):
        url = f"ws://{host}/v1/realtime?model=m"
        try:
            with connect(url, sock=create_connection(self.agent.egress), additional_headers=headers, user_agent_header=user) as socket:
                socket.recv(60)
        except InvalidStatus as refusal:
            return refusal.response.status_code
        return 200

    def received(self, user):
        """Return what the second provider got from a user, once no copy is in flight."""
        wait_until(lambda: not any(cluster["in_flight"] for cluster in self.agent.get("/clusters")), "the copies to end")
        return self.second.of(user)


@pytest.fixture(scope="module")
def providers():
    loop = asyncio.new_event_loop()
    servers = [Provider(), Provider(503), Provider()]
    for server in servers:
        loop.run_until_complete(server.start_server())
    with ThreadPoolExecutor(1) as thread:
        thread.submit(loop.run_forever)
        yield servers
        loop.call_soon_threadsafe(loop.stop)
    for server in servers:
        loop.run_until_complete(server.close())
    loop.close()


@pytest.fixture(scope="module", params=[True, pytest.param(False, marks=pytest.mark.slow)], ids=["stripped", "kept"])
def rig(request, providers):
    first, broken, second = providers
    with (
        AgentProcess(configuration(first, broken, second, request.param)) as agent,
        httpx.Client(trust_env=False, timeout=60) as http1,
        httpx.Client(trust_env=False, timeout=60, http1=False, http2=True) as http2,
    ):
        yield Rig(agent, first, second, {"http1": http1, "http2": http2}, request.param)


@pytest.fixture
def user(request, providers):
    """A new user. Afterwards, no provider may have received a forged identity or the other's key."""
    name = request.node.name
    yield name
    first, broken, second = providers
    assert "forged" not in str(second.of(name))
    for headers in first.of(name) + broken.of(name):
        assert (headers["authorization"], headers["x-user"], headers.get("x-api-key")) == ("Bearer first-key", name, None)


@pytest.mark.parametrize(("way", "protocol"), CALLS)
def test_a_service_with_a_key_gets_no_other(rig, user, way, protocol):
    assert rig.call(f"{way}-own-key", protocol, user) == 200
    [headers] = rig.received(user)
    assert (headers["x-api-key"], headers.get("authorization")) == ("second-key", None)
    assert headers.get("x-share") == ("1" if way == "share" else None)
    assert len(rig.first.of(user)) == (way in MIRRORS)


@pytest.mark.parametrize(("way", "protocol"), CALLS)
def test_a_version_without_a_key_inherits_one(rig, user, way, protocol):
    assert rig.call(f"{way}-no-key", protocol, user) == 200
    [headers] = rig.received(user)
    assert headers["x-user"] == user
    assert (headers.get("authorization") == "Bearer first-key") == (way in INHERITING)
    assert ("authorization" in headers) == (way in INHERITING or not rig.strips)


@pytest.mark.parametrize(("way", "protocol"), CALLS)
def test_a_reserved_service_stays_reserved(rig, user, way, protocol):
    refused = 200 if way in MIRRORS else 503 if way == "fallback" else 403
    assert rig.call(f"{way}-reserved", protocol, user, "free") == refused
    assert rig.received(user) == []
    assert rig.call(f"{way}-reserved", protocol, user) == 200
    assert len(rig.received(user)) == 1


@pytest.mark.parametrize("limit", ["requests", "tokens", "first-tokens"])
@pytest.mark.parametrize(("way", "protocol"), CALLS)
def test_the_limits_of_both_services_hold_for_each_user(rig, user, way, protocol, limit):
    host = f"{way}-{limit}"
    for count in (1, 2):
        assert rig.call(host, protocol, user) == 200
        assert len(rig.received(user)) == count
    only_the_copy_is_refused = way in MIRRORS and limit != "first-tokens"
    assert rig.call(host, protocol, user) == (200 if only_the_copy_is_refused else 429)
    assert rig.call(host, protocol, f"{user}-other") == 200
    assert (len(rig.received(user)), len(rig.second.of(f"{user}-other"))) == (2, 1)


@pytest.mark.parametrize(("way", "protocol"), list(itertools.product(("split", "share", "canary"), HTTP)))
def test_the_cache_serves_only_admitted_users_their_own_responses(rig, user, way, protocol):
    callers = [(user, "paid"), (user, "paid"), (user, "free"), (f"{user}-other", "paid")]
    assert [rig.call(f"{way}-cache", protocol, *caller, method="GET") for caller in callers] == [200, 200, 403, 200]
    for name in (user, f"{user}-other"):
        [headers] = rig.received(name)
        assert (headers["x-api-key"], headers.get("authorization")) == ("second-key", None)


@pytest.mark.parametrize(("way", "protocol"), CALLS)
def test_the_cache_never_answers_a_model_call(rig, user, way, protocol):
    assert [rig.call(f"{way}-cache", protocol, user) for _ in range(2)] == [200, 200]
    assert len(rig.received(user)) == 2
