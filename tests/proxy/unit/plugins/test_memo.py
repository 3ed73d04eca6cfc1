"""A remembered result is always the one that the hook would have returned."""

import json
import random
import time
from types import SimpleNamespace

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from agent.core.http.head import parse_request_head, parse_response_head
from agent.hooks import Plugin, RequestChanges
from agent.proxy.plugins import memo
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.context import PluginContext
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import PluginHost
from agent.proxy.plugins.record import LoadedPlugin
from tests.proxy.unit.plugins.support import made

SECRET = "s" * 32
JWT = {"algorithms": ["HS256"], "secret": SECRET, "leeway": 0, "claims_to_headers": {"sub": "X-User"}}


def token(user, secret=SECRET, **claims):
    return jwt.encode({"sub": user, "exp": 2**33, **claims}, jwt.Key.load(secret, "HS256"))


class Chain:
    """A host that counts the calls which really reach its plugins."""

    def __init__(self, *plugins):
        self.calls = 0
        self.host = host = PluginHost(lambda *_, **__: None)
        host.loaded = [LoadedPlugin(type(plugin).__name__, plugin, True, 60.0, 3, memo_budget=host.memo_budget) for plugin in plugins]
        host._sort()
        for entry in host.loaded:
            entry.plugin.start(PluginContext(host, entry))
        call = host.call

        def counted(*arguments):
            self.calls += 1
            return call(*arguments)

        host.call = counted

    def decide(self, *lines, start="GET /", service="web", outbound=False, client=b"10.0.0.1"):
        head = parse_request_head("\r\n".join([f"{start} HTTP/1.1", "Host: test", *lines, "", ""]).encode())
        decision, given = Decision(head), HookInput(head, client, service, "", "egress", {})
        given.outbound = outbound
        self.host.remove_forged_headers(decision, given)
        assert self.host.decide(decision, given.edited(decision.head, []), None) is None
        return decision

    def user_of(self, bearer, **options):
        """Return the user that the upstream would get, or the refusal's status."""
        decision = self.decide(f"Authorization: Bearer {bearer}", **options)
        return decision.answer[0] if decision.answer else decision.head.get(b"x-user")

    def outcome(self, lines, options, status, response_lines):
        decision = self.decide(*lines, **options)
        response = parse_response_head("\r\n".join([f"HTTP/1.1 {status} X", *response_lines, "", ""]).encode(), b"GET")
        given = HookInput(decision.head, options["client"], options["service"], "", "egress", {})
        given.response_fields, given.status = response.fields, status
        self.host.on_response(given)
        sent = [[field.line for field in fields] for fields in (decision.head.fields, given.edited_response_fields())]
        return sent, decision.answer, decision.cache_suffix, decision.body_bytes_max, decision.preflight_only, decision.removed


def stock_plugins(services, strip):
    auth = {
        "services": services,
        "jwt": {**JWT, "cookie": "session", "query": "token"},
        "api_keys": {"keys": {"robot": "k" * 16}, "identity_header": "X-Robot"},
        "exempt": [{"paths": ["/public/*"]}, {"methods": ["OPTIONS"], "paths": ["/a"]}],
        "rules": [{"match": {"paths": ["/admin/*"]}, "identities": ["ann"]}, {"match": {"methods": ["DELETE"]}, "identities": ["bob"]}],
        "strip_credentials": strip,
    }
    rules = [
        {"request": {"set": {"X-From": "{client} {header:x-user}"}}, "response": {"remove": ["Server"]}},
        {"match": {"paths": ["/a"], "methods": ["GET"]}, "when": {"X-Beta": "*"}, "request": {"remove": ["X-Beta"]}},
        {"match": {"services": ["api"]}, "statuses": [404], "response": {"set": {"X-Missing": "{path}"}}},
    ]
    limits = [{"match": {"paths": ["/admin/*"]}, "bytes": 5}, {"bytes": 50}]
    return [made("auth", auth), made("header_rules", {"rules": rules}), made("body_limit", {"limits": limits})]


@pytest.mark.parametrize(("services", "strip"), [(["web"], False), ([], False), (["web", "api"], True)])
def test_stock_plugins_decide_alike_with_and_without_a_memo(services, strip):
    remembering = Chain(*stock_plugins(services, strip))
    plain = Chain(*(type("Plain", (type(plugin),), {})(plugin.config) for plugin in stock_plugins(services, strip)))
    credentials = [f"Authorization: Bearer {token('ann')}", f"Authorization: Bearer {token('bob')}", f"Cookie: a=1; session={token('cy')}"]
    credentials += [f"X-Api-Key: {'k' * 16}", "Authorization: Bearer junk", "X-None: 1"]
    others = ["X_User: eve", "X-Robot: eve", "X-Beta: 1", "Via: 1.1 front", "X-HTTP-Method-Override: DELETE", "Content-Length: 9"]
    targets = ["/a", "/b", "/admin/x", "/ADMIN/x", "/public/x", "/public/../admin/x", f"/b?token={token('di')}"]
    chance, rounds = random.Random(1), 2000
    for _ in range(rounds):
        lines = [chance.choice(credentials), *(line for line in others if chance.random() < 0.15)]
        start = f"{chance.choice(['GET', 'GET', 'POST', 'DELETE', 'OPTIONS'])} {chance.choice(targets)}"
        options = {"start": start, "service": chance.choice(["web", "api"]), "outbound": chance.random() < 0.3}
        options["client"] = chance.choice([b"10.0.0.1", b"10.0.0.2"])
        case = lines, options, chance.choice([200, 404]), chance.choice([[], ["Vary: Authorization", "Server: x"]])
        assert remembering.outcome(*case) == plain.outcome(*case), case
    assert remembering.calls < 0.9 * plain.calls


def test_auth_is_called_once_for_each_token_whatever_the_url():
    chain = Chain(made("auth", {"jwt": JWT, "exempt": [{"paths": ["/health"]}], "rules": [{"match": {"paths": ["/admin/*"]}}]}))
    chain.decide(start="GET /health")
    for number in range(30):
        user = f"user-{number % 3}"
        assert chain.user_of(token(user), start=f"{'GET' if number % 2 else 'PUT'} /orders/{number}") == user.encode()
    assert chain.calls == 1 + 3


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=1000.0)
    monkeypatch.setattr(memo, "_WALL_CLOCK", lambda: clock.now)
    monkeypatch.setattr(time, "time", lambda: clock.now)
    return clock


def test_a_remembered_token_expires(clock):
    chain, bearer = Chain(made("auth", {"jwt": {**JWT, "leeway": 5}})), token("ann", exp=1010)
    assert chain.user_of(bearer) == b"ann"
    clock.now = 1014.9
    assert (chain.user_of(bearer), chain.calls) == (b"ann", 1)
    clock.now = 1015.0
    assert chain.user_of(bearer) == 401


def test_an_outbound_token_counts_once_it_becomes_valid(clock):
    chain, bearer = Chain(made("auth", {"jwt": JWT})), token("ann", nbf=1010)
    assert chain.user_of(bearer, outbound=True) is None
    clock.now = 1010.0
    assert chain.user_of(bearer, outbound=True) == b"ann"


def test_a_revoked_key_stops_its_remembered_tokens(tmp_path):
    file = tmp_path / "secret"
    file.write_text(SECRET)
    auth = made("auth", {"jwt": {**JWT, "secret": "", "secret_file": str(file)}})
    chain = Chain(auth)
    assert [chain.user_of(token("ann")) for _ in range(2)] == [b"ann", b"ann"]
    file.write_text("n" * 40)
    auth.on_tick(0.0)
    assert [chain.user_of(token("ann")), chain.user_of(token("ann", "n" * 40))] == [401, b"ann"]


def test_a_key_that_the_provider_withdraws_stops_its_remembered_tokens():
    def key_set(key):
        return json.dumps({"keys": [jwt.algorithms.OKPAlgorithm.to_jwk(key.public_key(), as_dict=True)]}).encode()

    old, new = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
    provider = {"algorithms": ["EdDSA"], "secret": "", "jwks_url": "http://127.0.0.1:1/", "issuer": "i", "audience": "a"}
    auth = made("auth", {"jwt": {**JWT, **provider}})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PluginContext, "background", lambda *_: False)
        chain = Chain(auth)
    bearer = jwt.encode({"sub": "ann", "exp": 2**33, "iss": "i", "aud": "a"}, jwt.Key.load(old, "EdDSA"), "EdDSA")
    auth._provider_keys._adopt(key_set(old))
    assert [chain.user_of(bearer), chain.user_of(bearer), chain.calls] == [b"ann", b"ann", 1]
    auth._provider_keys._adopt(key_set(new))
    head = parse_request_head(f"GET / HTTP/1.1\r\nHost: test\r\nAuthorization: Bearer {bearer}\r\n\r\n".encode())
    waiting = chain.host.decide(Decision(head), HookInput(head, b"", "web", "", "egress", {}), None)
    assert waiting is not None, "the token must wait for its key, as an unknown one does"
    waiting.coroutine.close()


@pytest.mark.parametrize("read", [lambda view: view.state, lambda view: view.headers(), lambda view: view.header("X-Request-Id")])
def test_a_hook_that_reads_what_no_key_covers_is_always_called(read):
    class Reader(Plugin):
        memoized_hooks = ("on_request",)

        def on_request(self, request):
            read(request)

    chain = Chain(Reader(None))
    for _ in range(3):
        chain.decide()
    assert chain.calls == 3


def test_a_full_memo_keeps_its_results_and_later_starts_again(monkeypatch):
    class Echo(Plugin):
        memoized_hooks = ("on_request",)

        def on_request(self, request):
            return RequestChanges({"X-Path": request.path})

    def calls_for(numbers):
        before = chain.calls
        for number in numbers:
            assert chain.decide(start=f"GET /{number}").head.get(b"x-path") == b"/%d" % number
        return chain.calls - before

    monkeypatch.setattr(memo, "GUARANTEED_BYTES", 1000)
    chain = Chain(Echo(None))
    chain.host.memo_budget.bytes_max = 8000
    assert calls_for(range(20)) == 20
    assert (calls_for([0, 1]), calls_for([19, 19])) == (0, 2)
    assert calls_for([19] * 200) < 100


def test_all_hooks_share_one_budget_and_a_small_one_always_fits():
    class Echo(Plugin):
        memoized_hooks = ("on_request",)

        def on_request(self, request):
            return RequestChanges({"X-Path": request.path})

    class Constant(Plugin):
        memoized_hooks = ("on_request",)

        def on_request(self, request):
            return RequestChanges({"X-Stage": "live"})

    chain = Chain(Echo(None), Echo(None), Echo(None), Constant(None))
    budget = chain.host.memo_budget
    budget.bytes_max = 300_000
    for number in range(500):
        chain.decide(start=f"GET /{number}")
    assert budget.bytes_max <= budget.used_bytes < budget.bytes_max + 2000
    chain.host.loaded[-1].forget_results()
    before = chain.calls
    for _ in range(5):
        chain.decide(start="GET /0")
    assert chain.calls == before + 1
    chain.host.forget_results()
    assert budget.used_bytes == 0


def test_a_copy_of_a_decision_has_every_field():
    decision = Chain(Plugin(None)).decide()
    vars(decision).update({name: object() for name in vars(decision)})
    assert vars(decision.copy()) == vars(decision)
