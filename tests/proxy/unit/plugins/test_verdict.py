"""A verdict gives a shard's owner the decision that the relayer's plugins have made."""

from agent.hooks import testing
from agent.proxy.config import PluginConfig
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.host import PluginHost
from agent.proxy.plugins.verdict import decode_verdict, encode_verdict

AUTH = {
    "api_keys": {"keys": {"ann": "a" * 32}, "identity_header": "X-User"},
    "strip_credentials": True,
    "rules": [{"match": {"services": ["large"]}, "identities": ["admin"]}],
}
PLUGINS = (
    PluginConfig(name="auth", config=AUTH),
    PluginConfig(name="header_rules", config={"rules": [{"request": {"set": {"X-Plan": "gold"}, "remove": ["X-Debug"]}}]}),
    PluginConfig(name="body_limit", config={"limits": [{"bytes": 100}]}),
)


def loaded_host():
    host = PluginHost(lambda *args, **details: None)
    host.load(PLUGINS)
    return host


def summary(decision):
    headers = [(field.line, field.flags) for field in decision.head.fields]
    return headers, decision.cache_suffix, decision.body_bytes_max, decision.removed, decision.stripped, decision.guarded


def test_the_owner_gets_the_same_decision_and_still_guards_a_later_move():
    relayer, owner = loaded_host(), loaded_host()
    head = testing.request("/", {"X-Api-Key": "a" * 32, "X_User": "admin", "X-Debug": "1"}, method="POST", body=b"a")._head
    given, decision = HookInput(head, b"10.0.0.1", "application", "", "ingress", {}), Decision(head)
    decision.edits = []
    relayer.remove_forged_headers(decision, given)
    relayer.decide(decision, given.edited(decision.head, []), None)

    replayed = decode_verdict(encode_verdict(decision, b"/", relayer.loaded)).replay(given, owner.loaded)
    assert summary(replayed) == summary(decision)
    assert (replayed.head.get(b"x-user"), replayed.cache_suffix, replayed.body_bytes_max) == (b"ann", b"\0key:ann", 100)
    assert [entry.calls for entry in owner.loaded] == [0, 0, 0]
    assert owner.reroute(replayed, "large", b"/", None).answer[0] == 403


def test_an_unreadable_verdict_is_not_followed():
    assert [decode_verdict(text) for text in (b"a", b"AAAA", b"kQE=")] == [None] * 3
