"""Conflicting coordinator settings are reported by path."""

from pathlib import Path

import pytest

from agent.app.settings import ConfigError, compare, load, parse, redacted

HASH = "0" * 64
GOOD = f"""
coordinator:
  store: {{ kind: memory }}
  tokens: [{{ name: ada, sha256: "{HASH}" }}]
"""


@pytest.mark.parametrize(
    ("section", "told"),
    [
        ("{ store: { kind: etcd } }", "coordinator.store.endpoints: found none, expected URLs"),
        ("{ store: { kind: etcd, endpoints: ['10.0.0.1:2379'] } }", "coordinator.store.endpoints[0]: found '10.0.0.1:2379'"),
        ("{ store: { kind: group } }", "coordinator.store.endpoints: found none, expected agents' `api` addresses"),
        ("{ listen: 0.0.0.0:1, anonymous: admin }", "coordinator.anonymous: found admin, expected viewer or nothing"),
        ("{ store: { kind: group, prefix: eu/, endpoints: ['a:15030'] } }", "coordinator.store.prefix: found 'eu/'"),
        ("{ listen: nowhere }", "coordinator.listen: found 'nowhere'"),
        ("{ advertise: here }", "coordinator.advertise: found 'here'"),
        (f"{{ tokens: [{{ name: a, sha256: '{HASH}', expires: soon }}] }}", "coordinator.tokens[0].expires: found 'soon'"),
        ("{ tokens: [{ name: a, sha256: secret }] }", "coordinator.tokens[0]"),
        ("{ tls: { certificate: a, key: b, roles: { /x: admin } } }", "coordinator.tls.roles: is set"),
        ("{ store: { kind: etcd, endpoints: ['http://e:2379'], certificate: a } }", "coordinator.store.certificate"),
    ],
)
def test_conflicting_settings_are_reported(section: str, told: str) -> None:
    with pytest.raises(ConfigError) as wrong:
        parse(f"coordinator: {section}", {})
    assert told in str(wrong.value).replace(" (line 1)", "")


def test_only_tokens_are_reloadable() -> None:
    old = parse(GOOD, {})
    assert compare(old, parse(GOOD.replace("ada", "bob"), {})) == (["coordinator.tokens"], [])
    assert compare(old, parse(GOOD.replace("memory", "etcd, endpoints: ['http://e:1']"), {}))[1] == ["coordinator.store"]
    assert HASH not in str(redacted(old))


def test_a_coordinator_without_services_has_no_egress_listener(tmp_path: Path) -> None:
    path = tmp_path / "c.yaml"
    path.write_text(GOOD)
    assert load(path, {}).listen.egress is None
    path.write_text(GOOD + "services: { web: { hosts: ['*'], endpoints: ['127.0.0.1:1'] } }\n")
    assert load(path, {}).listen.egress is not None
