"""A company's proxy from `envFrom` survives injection."""

import re

import pytest

from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.inherited_proxy import keep_inherited_proxy
from agent.fleet.injector.pod import inject

AGENT, COMPANY = "http://127.0.0.1:15001", "http://proxy.example.com:3128"
SOURCES = [{"configMapRef": {"name": "net"}}, {"secretRef": {"name": "keys"}}, {"prefix": "APP_", "configMapRef": {"name": "app"}}]


def admitted(pod):
    injected = inject(pod, InjectorConfig(kubernetes="1.33")).pod
    keep_inherited_proxy(pod, injected)
    return injected


def pod(**container):
    return {"spec": {"containers": [{"name": "app", "image": "app", "envFrom": SOURCES, **container}]}}


def proxies(pod, objects):
    """As the kubelet's `makeEnvironmentVariables` resolves them."""
    found = {}
    for variable in pod["spec"]["containers"][0]["env"]:
        if "value" in variable:
            found[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found.get(name[1], name[0]), variable["value"])
            continue
        (reference,) = variable["valueFrom"].values()
        assert reference["optional"]
        if reference["key"] in objects.get(reference["name"], ()):
            found[variable["name"]] = objects[reference["name"]][reference["key"]]
    return {found["HTTP_PROXY"], found["http_proxy"]}


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ({"net": {"HTTP_PROXY": COMPANY}}, COMPANY),
        ({"net": {"HTTP_PROXY": "http://earlier"}, "keys": {"http_proxy": COMPANY}}, COMPANY),
        ({"net": {"HTTPS_PROXY": COMPANY}}, AGENT),
        ({"app": {"HTTP_PROXY": COMPANY}}, AGENT),
    ],
)
def test_inherited_proxy_wins_only_if_there_is_one(objects, expected):
    once = admitted(pod())
    assert proxies(once, objects) == {expected}
    assert admitted(once)["spec"] == once["spec"]


def test_env_can_still_choose_the_agent():
    assert proxies(admitted(pod(env=[{"name": "HTTP_PROXY", "value": AGENT}])), {"net": {"HTTP_PROXY": COMPANY}}) == {AGENT}
