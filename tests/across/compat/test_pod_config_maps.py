"""Every example configuration of the last release, as a pod's ConfigMap under that release's injector and under this one."""

import json
import re
import sys
from dataclasses import replace

import msgspec
import pytest
import yaml

from agent.app.settings import ConfigError, parse
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import inject
from tests.across.compat.behaviour.examples import configurations
from tests.across.compat.builds import last_release
from tests.harness.kubernetes.chart import CHART, rendered_once

POD = {
    "metadata": {"name": "web", "annotations": {"pilotfish.io/config": "own", "pilotfish.io/inbound-port": "8080"}},
    "spec": {"containers": [{"name": "a", "image": "a"}]},
}
VARIABLES = {
    "ROOM_SECRET": "s" * 32,
    "REDIS_L2_URL": "redis://redis",
    "PILOTFISH_CONTROL_SERVICE": "chat",
    "PILOTFISH_AGENT_WORKLOAD": "web",
}
INJECT = """
import json, sys
from agent.injector.config import InjectorConfig
from agent.injector.pod import inject

pod, agent_config = json.load(sys.stdin)
print(json.dumps(inject(pod, InjectorConfig(), agent_config).pod))
"""
LOADABLE = """
import json, sys
from agent.app.settings import ConfigError, parse

def loads(text):
    try:
        return bool(parse(text, environ))
    except ConfigError:
        return False

files, environ = json.load(sys.stdin)
print(json.dumps({name: text for name, text in files.items() if loads(text)}))
"""
VALUES = {
    "default": {},
    "coordinator": {"coordinator": {"enabled": True}},
    "platform": {
        "mtls": {"mode": "strict"},
        "coordinator": {"enabled": True},
        "platform": {"enabled": True},
        "fleet": {"namespaces": ["shop"]},
    },
    "production": yaml.safe_load((CHART / "examples/production.yaml").read_text()),
}


def examples(release):
    """The manual's configurations, and the files in the ConfigMaps of the manual and the examples."""
    manifests = [*release.glob("charts/*.yaml"), *release.glob("examples/**/*.yaml")]
    for name, text in (*configurations(release), *((str(path.relative_to(release)), path.read_text()) for path in manifests)):
        if "kind: ConfigMap" in text:
            for one in yaml.safe_load_all(text):
                if file := ((one or {}).get("data") or {}).get("pilotfish.yaml"):
                    yield f"{name}:{one['metadata']['name']}", file
        else:
            yield name, text


def environment(pod):
    """The agent's variables, as the kubelet would set them."""
    (agent,) = (one for one in (*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"]) if one["name"] == "pilotfish")
    found = dict(VARIABLES)
    for variable in agent["env"]:
        if "value" in variable:
            found[variable["name"]] = re.sub(r"\$\(\w+\)", "web", variable["value"])
        elif annotation := re.fullmatch(r"metadata.annotations\['(.*)'\]", variable["valueFrom"].get("fieldRef", {}).get("fieldPath", "")):
            found[variable["name"]] = pod["metadata"]["annotations"][annotation[1]]
    return found


@pytest.fixture(scope="module", params=VALUES)
def upgrade(request):
    """The files that the last release accepts in a pod, and the agent's environment before and after the upgrade."""
    release = replace(last_release(), python=sys.executable)
    (base,) = (one["data"]["agent.yaml"] for one in rendered_once(VALUES[request.param]) if "agent.yaml" in (one.get("data") or {}))
    before = environment(json.loads(release.run("-c", INJECT, stdin=json.dumps([POD, base]))))
    files = json.loads(release.run("-c", LOADABLE, stdin=json.dumps([dict(examples(release.directory)), before])))
    assert "charts/shop.yaml:web-agent" in files
    return files, before, environment(inject(POD, InjectorConfig(), base).pod)


def effective(text, environ):
    """The settings by section. This release loads both sides, so that only the injectors differ."""
    return msgspec.structs.asdict(parse(text, environ))


def still_valid(files, environ):
    """Without the files that have a removed setting, which the behaviour comparison reports."""
    for name, text in files.items():
        try:
            yield name, text, effective(text, environ)
        except ConfigError:
            continue


def test_each_file_gives_the_same_settings(upgrade):
    files, before, after = upgrade
    valid = list(still_valid(files, before))
    assert len(valid) > 20
    for name, text, settings in valid:
        assert effective(text, after) == settings, name
