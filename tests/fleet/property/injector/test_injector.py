"""Any pod: never a crash, never an invalid pod, never a lost field."""

import json
from typing import Any

import jsonpatch  # type: ignore[import-untyped]
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.fleet.injector.annotations import FIELDS, BadPod
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import inject
from agent.fleet.injector.review import answer, patch
from tests.harness.budget import examples
from tests.harness.kubernetes.validation import VERSIONS, problems

anything = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**60), 2**60) | st.floats(allow_nan=False) | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["spec", "containers", "name", "env", "ports", "a/b~", "~1"]) | st.text(max_size=4), inner, max_size=4
        )
    ),
    max_leaves=20,
)


def some(**fields: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    """Any of these fields, or none."""
    return st.fixed_dictionaries({}, optional=fields)


ports = st.sampled_from([80, 8080, 9000, 15022, "http"])
target = st.fixed_dictionaries({"port": ports}, optional={"path": st.just("/ok"), "host": st.sampled_from(["", "elsewhere"])})
probe = st.fixed_dictionaries({"httpGet": target}) | st.fixed_dictionaries({"grpc": st.fixed_dictionaries({"port": st.just(8080)})})
quantity = st.sampled_from(["100m", "1", "0.5", "64Mi", "1Gi", "1e3", "2G"])
amounts = some(cpu=st.sampled_from(["100m", "2", "0.5"]), memory=st.sampled_from(["64Mi", "1Gi", "1e9", "2G"]))
env = st.lists(st.sampled_from(["HTTP_PROXY", "no_proxy", "A", "B"]), unique=True).map(lambda names: [{"name": name} for name in names])
optional = {
    "env": env | st.none(),
    "ports": st.sampled_from([None, [], [{"containerPort": 8080, "name": "http"}], [{"containerPort": 15021}]]),
    "resources": some(limits=amounts),
    "securityContext": st.just({"runAsUser": 15001}),
    "tty": st.booleans(),
}
running = optional | {
    "lifecycle": some(preStop=st.just({"exec": {"command": ["x"]}}), postStart=st.just({"exec": {"command": ["y"]}})) | st.none(),
    "readinessProbe": probe | st.none(),
    "livenessProbe": probe,
}
names = st.sampled_from(["web", "log", "db", "pilotfish"])


def containers(fields: dict[str, st.SearchStrategy[Any]], prefix: str, least: int) -> st.SearchStrategy[list[dict[str, Any]]]:
    named = names.map(lambda name: name if name == "pilotfish" else prefix + name)
    one = st.fixed_dictionaries({"name": named, "image": st.just("x")}, optional=fields)
    return st.lists(one, min_size=least, max_size=3, unique_by=lambda each: str(each["name"]))


values = st.sampled_from(
    ["true", "false", "transparent", "none", "8080", "80,81", "64MiB", "10m", "0", "-1", "1Gi", "classic", "10.0.0.0/8", "", "x"]
)
annotations = st.dictionaries(st.sampled_from([*FIELDS, "pilotfish.io/inject", "other/one"]), values, max_size=3)
pods = st.fixed_dictionaries(
    {
        "apiVersion": st.just("v1"),
        "kind": st.just("Pod"),
        "metadata": some(annotations=annotations | st.none(), labels=st.just({"app": "web"}), generateName=st.just("web-")),
        "spec": st.fixed_dictionaries(
            {"containers": containers(running, "", 1)},
            optional={
                "initContainers": containers(optional, "init-", 0) | st.none(),
                "volumes": st.sampled_from([None, [], [{"name": "data", "emptyDir": {}}]]),
                "restartPolicy": st.sampled_from(["Always", "OnFailure", "Never"]),
                "terminationGracePeriodSeconds": st.integers(0, 60),
                "hostNetwork": st.booleans(),
                "securityContext": st.just({"runAsNonRoot": True, "fsGroup": 1}),
                "nodeSelector": st.just({"disk": "ssd"}),
                "tolerations": st.just([{"operator": "Exists"}]),
            },
        ),
    }
)
configs = st.builds(
    InjectorConfig, kubernetes=st.sampled_from(VERSIONS), ip_families=st.sampled_from([("ipv4",), ("ipv6",), ("ipv4", "ipv6")])
)


def lost(before: Any, after: Any, path: str = "") -> list[str]:
    """Fields whose values were lost. List items are matched by name."""
    if isinstance(before, dict) and isinstance(after, dict):
        if (after.get("httpGet") or {}).get("path", "").startswith("/.pilotfish/"):  # the agent runs this probe
            before = {key: value for key, value in before.items() if key not in ("httpGet", "tcpSocket", "grpc")}
        return [one for key, value in before.items() for one in lost(value, after.get(key), f"{path}.{key}")]
    if isinstance(before, list) and isinstance(after, list):
        named = {one["name"]: one for one in after if isinstance(one, dict) and "name" in one}
        return [
            one
            for item in before
            for one in (lost(item, named.get(item["name"]), f"{path}[{item['name']}]") if isinstance(item, dict) and "name" in item else [])
            or ([path] if not (isinstance(item, dict) and "name" in item) and item not in after else [])
        ]
    # An empty field may be filled, and a probe may use another port that reaches the same target.
    return [] if before == after or before is None or (path.endswith(".port") and after == 15022) else [path]


@given(pods, configs)
@settings(max_examples=examples(100), deadline=None)
def test_a_pod_gets_an_agent_and_loses_nothing(pod: dict[str, Any], config: InjectorConfig) -> None:
    if problems(pod, config.kubernetes):
        return
    kept = json.dumps(pod)
    try:
        found = inject(pod, config)
    except BadPod:
        return
    assert json.dumps(pod) == kept
    assert problems(found.pod, config.kubernetes) == []
    assert lost(pod, found.pod) == []
    assert inject(found.pod, config).pod == found.pod
    assert jsonpatch.apply_patch(pod, patch(pod, found.pod)) == found.pod


@given(anything, anything)
@settings(deadline=None)
def test_patch_transforms_any_document_into_any_other(before: Any, after: Any) -> None:
    assert jsonpatch.apply_patch(before, patch(before, after)) == after


@given(anything, st.booleans())
@settings(deadline=None)
def test_arbitrary_pod_gets_a_response(pod: Any, refuses: bool) -> None:
    request = {"uid": "1", "operation": "CREATE", "kind": {"group": "", "kind": "Pod"}, "object": pod}
    reply, _ = answer({"apiVersion": "admission.k8s.io/v1", "request": request}, lambda one, _: inject(one, InjectorConfig()), refuses)
    assert reply["response"]["uid"] == "1"
    assert reply["response"]["allowed"] or reply["response"]["status"]["message"]
