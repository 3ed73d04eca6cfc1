"""Cluster, gateway, announcement and tier settings."""

import json

from agent.app.settings import compare, parse, redacted
from tests.across.unit.app.test_settings import THE_EXAMPLE, told

CLUSTER = "cluster: { bind: '127.0.0.1:7946', keys: ['AAAAAAAAAAAAAAAAAAAAAA=='] }\n"


def test_cluster_is_disabled_by_default() -> None:
    assert parse(THE_EXAMPLE, {}).cluster is None
    found = parse(CLUSTER, {"PILOTFISH_CLUSTER_SEEDS": "10.0.0.1, 10.0.0.2:7", "PILOTFISH_CLUSTER_ADVERTISE": "10.0.0.3"}).cluster
    assert found is not None
    assert (found.seeds, found.advertise, found.preset) == (("10.0.0.1", "10.0.0.2:7"), "10.0.0.3", "lan")
    assert "$PILOTFISH_CLUSTER_SEEDS" in told(THE_EXAMPLE, PILOTFISH_CLUSTER_SEEDS="10.0.0.1")


def test_cluster_errors_name_the_path_and_hide_keys() -> None:
    found = told(
        "cluster:\n"
        "  bind: nowhere\n"
        "  keys: ['c2hvcnQ=', '%%%']\n"
        "  seeds: ['10.0.0.1:99999', '[::1]:7', 'a b']\n"
        "  advertise: 'x:y'\n"
        "  preset: moon\n"
        f"  tags: {{ zone: b, long: {'x' * 300} }}\n"
    )
    assert found.keys() == {"cluster.preset"}, "the rest may only seem wrong"
    found = told(
        "cluster:\n"
        "  bind: nowhere\n"
        "  keys: ['c2hvcnQ=', '%%%']\n"
        "  seeds: ['10.0.0.1:99999', '[::1]:7', 'a b']\n"
        "  advertise: 'x:y'\n"
        f"  tags: {{ zone: b, long: {'x' * 300} }}\n"
    )
    assert found.keys() == {
        "cluster.bind",
        "cluster.keys[0]",
        "cluster.keys[1]",
        "cluster.seeds[0]",
        "cluster.seeds[2]",
        "cluster.advertise",
        "cluster.tags",
        "cluster.tags.zone",
    }
    assert "c2hvcnQ" not in str(found)
    assert "plaintext" in told("cluster: { bind: '127.0.0.1:1' }\n")["cluster"]
    assert "keyring_file" in told("cluster: { keyring_file: x, plaintext: true }\n")["cluster.plaintext"]


def test_unusable_advertise_addresses_are_rejected() -> None:
    section = "cluster: { bind: '127.0.0.1:7946', plaintext: true, %s }\n"
    for words, path in (
        ("advertise: '0.0.0.0:7946'", "advertise"),
        ("wan: { advertise: '[::]:7947' }", "wan.advertise"),
        ("peers: { bind: '127.0.0.1:7946' }", "peers.bind"),
        ("peers: { advertise: 0.0.0.0 }", "peers.advertise"),
        ("discovery: { dns: [agents.example, 'agents.example:7946'] }", "discovery.dns[1]"),
        ("seeds: [agents.example, '10.0.0.6', '[fd00::5]:7946']", "seeds[2]"),
        ("wan: { bind: '[::]:7947', seeds: ['fd00::5', '10.0.0.6:7947'] }", "wan.seeds[1]"),
    ):
        assert set(told(section % words)) == {f"cluster.{path}"}, words


GATEWAY = "agent: { id: g, region: eu }\ncluster: { bind: '127.0.0.1:7946', plaintext: true, wan: { bind: '127.0.0.1:7947' } }\n"


def test_gateway_requires_address_and_region() -> None:
    found = parse(GATEWAY, {"PILOTFISH_CLUSTER_WAN_BIND": "127.0.0.1:9"}).cluster
    assert found is not None and found.wan is not None and (found.wan.bind, found.wan.preset) == ("127.0.0.1:9", "wan")
    assert "cluster.wan" in told(CLUSTER, PILOTFISH_CLUSTER_WAN_BIND="127.0.0.1:9")["$PILOTFISH_CLUSTER_WAN_BIND"]
    assert set(told(GATEWAY.replace("7947", "7946"))) == {"cluster.wan.bind"}
    assert set(told(GATEWAY.replace("127.0.0.1:7947", "nowhere"))) == {"cluster.wan.bind"}
    assert set(told(GATEWAY.replace("region: eu", "region: 'e:u'"))) == {"cluster.wan"}
    assert set(told(GATEWAY.replace("region: eu", "region: ''"))) == {"cluster.wan"}
    assert set(told(GATEWAY.replace("7947'", "7947', seeds: ['a b'], advertise: 'x:y'"))) == {
        "cluster.wan.seeds[0]",
        "cluster.wan.advertise",
    }
    assert compare(parse(GATEWAY, {}), parse(GATEWAY.replace("7947", "7948"), {}))[1] == ["cluster.wan"]


def test_cluster_keys_and_tags_reload_and_keys_are_hidden() -> None:
    before = parse(CLUSTER, {})
    after = parse("cluster: { bind: '127.0.0.1:1', keys: ['AAAAAAAAAAAAAAAAAAAAAQ=='], tags: { a: b } }\n", {})
    changed, refused = compare(before, after)
    assert (set(changed), refused) == ({"cluster.bind", "cluster.keys", "cluster.tags"}, ["cluster.bind"])
    assert "cluster" in compare(before, parse(THE_EXAMPLE, {}))[1]
    assert "AAAA" not in json.dumps(redacted(before))


def test_announcement_errors_name_the_path() -> None:
    cluster = "cluster: { bind: 127.0.0.1:7946, plaintext: true }\n"
    wrong = """announce:
  - { service: web, address: "10.0.0.5:9000" }
  - { service: web, address: "10.0.0.6:9000" }
  - { service: api, address: "api.test:80" }
  - { service: api, address: "0.0.0.0:81" }
  - { service: api, address: "unix:/run/api" }
  - { service: "", address: "10.0.0.5:82", weight: 2000 }
"""
    assert set(told(cluster + wrong)) == {
        "announce[1]",
        "announce[2].address",
        "announce[3].address",
        "announce[4].address",
        "announce[5].service",
        "announce[5].weight",
    }
    assert set(told("announce: [{ service: web, address: '10.0.0.5:9000' }]")) == {"announce"}
    assert set(told("services: { web: { hosts: [web], discovered: true } }")) == {"services.web.discovered"}
    assert parse(cluster + "services: { web: { hosts: [web], discovered: true } }", {}).services["web"].discovered


def test_loopback_is_announced_only_in_a_local_cluster() -> None:
    announced = "announce: [{ service: web, address: '127.0.0.1:9000' }]\n"
    section = "cluster: { plaintext: true, %s }\n"
    for words in ("bind: '127.0.0.1:7946', seeds: ['10.0.0.6:7946']", "seeds: ['127.0.0.1:7946', 'agents.example']"):
        parse(section % words + announced, {})
    for words in (
        "bind: '10.0.0.5:7946'",
        "advertise: 10.0.0.5",
        "seeds: ['127.0.0.1:7946', '10.0.0.6']",
        "bind: '[::]:7946', seeds: ['[fd00::5]:7946']",
    ):
        assert "expected the address at which other members reach" in told(section % words + announced)["announce[0].address"], words


def test_tier_errors_name_the_path() -> None:
    assert told("tiers: { l2: { nodes: ['redis'], timeout: 1m }, l3: { nodes: [] } }") == {
        "tiers.l2.nodes[0]": "found 'redis', expected host:port or [v6]:port",
        "tiers.l2.timeout": "found 60 s, expected 1 ms to 10 s",
        "tiers.l3.nodes": "found none, expected host:port of at least one",
    }
    assert told("tiers: { l2: { nodes: ['a:1', 'b:1', 'b:1'], username: web } }") == {
        "tiers.l2.nodes": "found 3, expected one; several are for mode: cluster or sentinel",
        "tiers.l2.nodes[2]": "'b:1' appears twice",
        "tiers.l2.username": "is set, but password_file is not",
    }
    assert set(told("tiers: { l2: { nodes: ['a:1'], mode: sentinel }, l3: { nodes: ['b:1'], mode: cluster, database: 1 } }")) == {
        "tiers.l2.master",
        "tiers.l3.database",
    }
    assert set(told("tiers: { l2: { nodes: ['a:1'] }, l3: { nodes: ['a:1'], timeout: 1s } }")) == {"tiers.l3"}


def test_tier_change_needs_a_restart() -> None:
    before = parse("tiers: { l2: { nodes: ['[::1]:6379'] } }", {})
    after = parse("tiers: { l2: { nodes: ['[::1]:6379'], timeout: 20ms } }", {})
    assert compare(before, after) == (["tiers.l2"], ["tiers.l2"])
