"""Sidecar sizing, per-pod variables and copies of injected pods."""

import copy
import json

import pytest

from agent.app.settings import parse
from agent.cli.commands.injector import read_agent_config
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.pod import inject
from agent.fleet.injector.resources import Limit
from tests.fleet.unit.injector.test_pod import FLEET, agent_of, injected, pod

SMALL = {"limits": {"cpu": "100m", "memory": "64Mi"}, "requests": {"cpu": "100m", "memory": "64Mi"}}


def variables(spec):
    return {one["name"]: one.get("value") for one in agent_of(spec)["env"]}


@pytest.mark.parametrize(("annotations", "cpu"), [({}, "100m"), ({"cpu-request": "50m"}, "50m"), ({"cpu-limit": "300m"}, "300m")])
def test_guaranteed_pod_reserves_only_the_cpu_it_needs(annotations, cpu):
    spec = injected(pod({**annotations, "mode": "transparent"}, {"resources": SMALL}))
    size = {"cpu": cpu, "memory": "256Mi"}
    redirect, agent = spec["initContainers"]
    assert agent["resources"] == {"requests": size, "limits": size}
    whole_pod = {**size, "cpu": f"{int(cpu[:-1]) + 100}m"}
    assert redirect["resources"] == {"requests": whole_pod, "limits": whole_pod}


@pytest.mark.parametrize(("defaults", "cache_mib"), [({}, 64), ({"cache_size": 16 * 2**20}, 16)])
def test_the_charts_cache_size_applies_to_a_sidecar_with_a_secret(defaults, cache_mib):
    spec = injected(pod({"secret": "keys"}), InjectorConfig(defaults=SidecarConfig(**defaults)))
    assert variables(spec)["PILOTFISH_CACHE_SIZE"] == str(cache_mib * 2**20)


def test_the_charts_cpu_limit_applies_to_a_guaranteed_pod():
    spec = injected(pod({}, {"resources": SMALL}), InjectorConfig(defaults=SidecarConfig(cpu_limit="1")))
    assert agent_of(spec)["resources"]["limits"]["cpu"] == "1"


def test_pod_level_resources_stay_guaranteed():
    resources = injected(pod(resources=SMALL), InjectorConfig(kubernetes="1.37"))["resources"]
    assert resources["requests"] == resources["limits"] == {"cpu": "200m", "memory": str(320 * 2**20)}


def test_memory_limit_is_kept_and_shrinks_the_cache():
    result = inject(pod({"memory-limit": "82Mi", "config": "own"}), InjectorConfig())
    resources = agent_of(result.pod["spec"])["resources"]
    assert (resources["requests"]["memory"], resources["limits"]["memory"]) == ("82Mi", "82Mi")
    assert variables(result.pod["spec"])["PILOTFISH_CACHE_SIZE"] == str(12 * 2**20)
    assert result.warnings == ("pilotfish: the cache is reduced to 12MiB to fit the memory limit of 82Mi",)


def test_memory_limit_may_be_in_bytes():
    spec = injected(pod({"memory-limit": "268435456"}))
    assert agent_of(spec)["resources"]["limits"]["memory"] == "268435456"


def test_overruled_annotation_gets_a_warning():
    result = inject(pod({"cpu-request": "2", "cpu-limit": "500m"}), InjectorConfig())
    assert result.warnings == ("pilotfish: cpu-request is 500m, not 2: a request cannot exceed its limit",)


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        (Limit("Container", max={"cpu": "500m"}), ("50m", "500m")),
        (Limit("Container", min={"cpu": "200m"}), ("200m", "1")),
        (Limit("Container", max_limit_request_ratio={"cpu": "3"}), ("334m", "1")),
        (Limit("Pod", max={"cpu": "1"}), ("50m", "700m")),
    ],
)
def test_defaults_fit_the_limit_range(limit, expected):
    given = pod({"mode": "transparent"}, {"resources": {"limits": {"cpu": "300m"}}})
    added = inject(given, InjectorConfig(), limits=[limit]).pod["spec"]["initContainers"]
    assert [(one["resources"]["requests"]["cpu"], one["resources"]["limits"]["cpu"]) for one in added] == [expected] * 2


@pytest.mark.parametrize("annotations", [{}, {"mode": "transparent", "config": "web", "sidecar": "classic"}])
def test_debug_copy_gets_the_same_sidecar(annotations):
    original = inject(pod(annotations), InjectorConfig()).pod
    stripped = {**copy.deepcopy(original), "metadata": {"name": "web-1"}}
    assert inject(stripped, InjectorConfig()).pod == original


def test_service_annotation_sets_the_control_service():
    name = "PILOTFISH_CONTROL_SERVICE"
    environ = {name: variables(injected(pod({"service": "web"})))[name]}
    assert parse("control: {coordinators: ['127.0.0.1:7950']}", environ).control.service == "web"
    assert parse("", environ).control is None


def test_agent_config_can_announce_the_pod_ip(tmp_path):
    text = FLEET.replace(", wan: { bind: '[::]:7947' }", "") + "announce: [{service: web, address: '${POD_IP}:8080'}]\n"
    (tmp_path / "agent.yaml").write_text(text)
    assert read_agent_config(InjectorConfig(), "agent.yaml", tmp_path) == text
    assert "POD_IP" in variables(injected(pod()))


@pytest.mark.parametrize(
    ("spec", "capacity"),
    [
        ({"resources": {"limits": {"cpu": "8", "memory": "1Gi"}}}, {"cpu": 8, "memory": 2**30}),
        ({"resources": {"requests": {"cpu": "2"}}}, {"cpu": 2, "memory": 2**26}),
        ({"initContainers": [{"name": "a", "image": "a", "resources": SMALL, "restartPolicy": "Always"}]}, {"cpu": 0.2, "memory": 2**27}),
        ({"initContainers": [{"name": "a", "image": "a", "resources": SMALL}]}, {"cpu": 0.1, "memory": 2**26}),
    ],
)
def test_capacity_counts_pod_level_resources_and_native_sidecars(spec, capacity):
    found = injected(pod(container={"resources": SMALL}, **spec), InjectorConfig(kubernetes="1.37"))
    assert json.loads(variables(found)["POD_PILOTFISH_CAPACITY"]) == capacity


def test_the_redirect_container_stays_within_a_limit_range():
    given = pod({"mode": "transparent"}, {"resources": SMALL})
    redirect, _ = inject(given, InjectorConfig(), limits=[Limit("Container", max={"cpu": "150m"})]).pod["spec"]["initContainers"]
    assert redirect["resources"]["limits"]["cpu"] == "150m"
