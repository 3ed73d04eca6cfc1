"""A pod's own agent image."""

import re

import pytest

from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import inject
from tests.fleet.unit.injector.test_pod import injected, pod
from tests.harness.agent import ROOT

RECIPE = (ROOT / "docs/guides/plugin-recipes.md").read_text().partition("<!-- tested: image -->")[2]
OWN = re.findall(r"pilotfish\.io/image: (.*)", RECIPE)[0]
CONFIG = InjectorConfig(allowed_images=tuple(re.findall(r"injector\.allowedImages=\{(.*?)\}", RECIPE)))


def images(annotations):
    return [one["image"] for one in injected(pod({"mode": "transparent", **annotations}), CONFIG)["initContainers"]]


def test_only_the_annotated_pods_agent_gets_the_image():
    assert sorted(images({"image": OWN})) == ["pilotfish", OWN]
    assert images({}) == ["pilotfish", "pilotfish"]


@pytest.mark.parametrize(("image", "config"), [(OWN, InjectorConfig()), ("registry.example/other/pilotfish-phones:1", CONFIG)])
def test_an_image_that_the_chart_does_not_allow_is_refused(image, config):
    with pytest.raises(BadPod, match=r"injector\.allowedImages"):
        inject(pod({"image": image}), config)


@pytest.mark.parametrize(
    ("annotations", "allowed", "expected"),
    [
        ({}, "pilotfish:1", "pilotfish:1-slim"),
        ({"config": "game"}, "pilotfish:1", "pilotfish:1"),
        ({"config": "game", "image": "pilotfish:1-slim"}, "pilotfish:1", "pilotfish:1-slim"),
        ({"config": "game"}, "other/pilotfish:1", "pilotfish:1-slim"),
    ],
)
def test_a_pod_with_its_own_configuration_gets_the_full_image(annotations, allowed, expected):
    config = InjectorConfig(image="pilotfish:1-slim", allowed_images=(allowed,))
    containers = injected(pod(annotations), config)["initContainers"]
    assert [one["image"] for one in containers if one["name"] == "pilotfish"] == [expected]
