"""A pod's ConfigMap is merged over the injector's configuration."""

import pytest

from agent.app.settings import ConfigError, parse
from agent.core.pod_environment import BASE_CONFIG_VARIABLE
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import inject
from tests.fleet.unit.injector.test_pod import agent_of, pod

CLUSTER = "cluster: { name: fleet, bind: '0.0.0.0:7946', plaintext: true }\n"
BASE = f"""{CLUSTER}
egress: {{ unmatched: pass }}
consensus: {{ role: client }}
documents: {{ role: client }}
access: {{ anonymous: viewer }}
tiers: {{ l2: {{ nodes: ["${{REDIS_URL}}"], url_file: /etc/pilotfish-secret/REDIS_URL }} }}
services: {{ api: {{ hosts: [api], endpoints: ["api:80"] }} }}
"""
ENVIRON = {BASE_CONFIG_VARIABLE: BASE, "REDIS_URL": "redis://shared"}


def test_the_agent_gets_the_base_unless_the_pod_uses_its_ports():
    found = inject(pod({"config": "own"}), InjectorConfig(), BASE).pod
    (variable,) = (one for one in agent_of(found["spec"])["env"] if one["name"] == BASE_CONFIG_VARIABLE)
    assert variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.annotations['pilotfish.io/agent-config']"
    assert found["metadata"]["annotations"]["pilotfish.io/agent-config"] == BASE
    loki = inject(pod({"config": "own"}, {"ports": [{"containerPort": 7946}]}), InjectorConfig(), BASE)
    assert loki.pod["metadata"]["annotations"]["pilotfish.io/agent-config"] == "{}"
    assert "reads only the ConfigMap" in loki.warnings[0]


@pytest.mark.parametrize("text", ["", "# nothing yet\n", "{}"])
def test_an_empty_file_gives_the_base(text):
    assert parse(text, ENVIRON) == parse(BASE, {"REDIS_URL": "redis://shared"})


def test_a_file_adds_to_the_base():
    text = "x-on: &on { cache: { enabled: true } }\nservices: { api: { <<: *on }, web: { hosts: [web], endpoints: ['web:80'] } }"
    settings = parse(text, ENVIRON)
    assert (settings.cluster.name, settings.egress.unmatched, settings.access.anonymous) == ("fleet", "pass", "viewer")
    assert (settings.services["api"].endpoints, settings.services["api"].cache.enabled) == (("api:80",), True)
    assert settings.services["web"].endpoints == ("web:80",)


@pytest.mark.parametrize("text", [CLUSTER + "control: {}", CLUSTER + "consensus: { data: /d }", "documents: { data: /d }", "cluster: null"])
def test_a_complete_file_is_used_alone(text):
    assert parse(text, ENVIRON) == parse(text, {})


def test_own_rights_servers_and_stores_are_not_mixed_with_the_bases():
    text = """
cluster: {}
access: { grants: { anonymous: [{ resource: state }] } }
tiers: { l2: { nodes: ["redis://own"] } }
consensus: { group: game, data: /d }
documents: { data: /e }
"""
    settings = parse(text, {BASE_CONFIG_VARIABLE: BASE})
    assert (settings.cluster.name, settings.access.anonymous, settings.consensus.role) == ("fleet", "", "voter")
    assert settings.tiers == parse("tiers: { l2: { nodes: ['redis://own'] } }", {}).tiers
    assert settings.documents.role != "client"


@pytest.mark.parametrize(
    ("text", "words"),
    [("\negress:\n  unmatchd: pass", r"egress.unmatchd \(line 3\)"), ("log: {}\nlog: {}", "twice"), ("[]", "expected a mapping")],
)
def test_a_mistake_is_reported_with_the_files_line(text, words):
    with pytest.raises(ConfigError, match=words):
        parse(text, ENVIRON)
