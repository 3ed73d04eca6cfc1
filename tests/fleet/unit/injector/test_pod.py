"""Pod injection by cluster version, mode and annotations."""

import copy
from typing import Any
from urllib.request import proxy_bypass_environment

import pytest

from agent.cluster.config import ClusterConfig
from agent.cluster.validate import problems as problems_of_cluster
from agent.core.pod_environment import CHECK_SERVERS_VARIABLE
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.pod import inject
from agent.fleet.kubernetes.quantities import is_guaranteed
from tests.harness.kubernetes.validation import VERSIONS, problems

GUARANTEED = {"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "2000m", "memory": "1024Mi"}}


def pod(annotations: dict[str, str] | None = None, container: dict[str, Any] | None = None, **spec: Any) -> dict[str, Any]:
    web = {"name": "web", "image": "shop:1", "ports": [{"name": "http", "containerPort": 8080}], **(container or {})}
    named = {f"pilotfish.io/{name}": value for name, value in (annotations or {}).items()}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-1", "annotations": named}, "spec": {"containers": [web], **spec}}


def injected(given: dict[str, Any], config: InjectorConfig | None = None) -> dict[str, Any]:
    """Inject the agent, checking that the pod is valid for the cluster version and that injection is idempotent."""
    config = config or InjectorConfig()
    kept = copy.deepcopy(given)
    found = inject(given, config)
    assert given == kept, "the pod that was given has changed"
    assert found.reason == ""
    assert problems(found.pod, config.kubernetes) == []
    assert inject(found.pod, config).pod == found.pod
    return found.pod["spec"]  # type: ignore[no-any-return]


def names(containers: list[dict[str, Any]]) -> list[str]:
    return [one["name"] for one in containers]


def agent_of(spec: dict[str, Any]) -> dict[str, Any]:
    return next(one for one in (*spec.get("initContainers", ()), *spec["containers"]) if one["name"] == "pilotfish")


@pytest.mark.parametrize("version", VERSIONS)
def test_native_sidecar_is_used_where_supported(version: str) -> None:
    given = pod(initContainers=[{"name": "migrate", "image": "shop:1"}])
    spec = injected(given, InjectorConfig(kubernetes=version))
    if version == "1.27":
        assert (names(spec["initContainers"]), names(spec["containers"])) == (["migrate"], ["pilotfish", "web"])
        assert agent_of(spec)["lifecycle"]["postStart"]["exec"]["command"][:3] == ["pilotfish", "pod", "await"]
        assert spec["containers"][1]["lifecycle"]["preStop"] == {"exec": {"command": ["sleep", "5"]}}
    else:
        assert (names(spec["initContainers"]), names(spec["containers"])) == (["pilotfish", "migrate"], ["web"])
        assert agent_of(spec)["restartPolicy"] == "Always"
        assert agent_of(spec)["startupProbe"]["httpGet"] == {"path": "/readyz/outbound", "port": 15021, "scheme": "HTTP"}


def test_proxy_variables_are_added_without_overriding() -> None:
    env = [{"name": "HTTP_PROXY", "value": "http://other:3128"}]
    spec = injected(pod(containers=[{"name": "a", "image": "a"}, {"name": "b", "image": "b", "env": env}]))
    told = {one["name"]: one["value"] for one in spec["containers"][0]["env"]}
    assert told["HTTP_PROXY"] == told["http_proxy"] == "http://127.0.0.1:15001"
    assert told["NO_PROXY"] == told["no_proxy"]
    with pytest.MonkeyPatch.context() as patched:
        for name, value in told.items():
            patched.setenv(name, value)
        # Cloud metadata services refuse credentials to proxied requests.
        for host, direct in (("169.254.169.254", True), ("127.0.0.1:80", True), ("api", False)):
            assert bool(proxy_bypass_environment(host)) is direct
    assert spec["containers"][1]["env"] == env
    warnings = inject(pod(container={"env": env}), InjectorConfig()).warnings
    assert warnings == ("pilotfish: container web sets HTTP_PROXY itself, so its requests bypass the agent",)


def test_no_proxy_from_a_config_map_is_kept() -> None:
    container = injected(pod(container={"envFrom": [{"configMapRef": {"name": "proxy"}}]}))["containers"][0]
    values = {one["name"]: one["value"] for one in container["env"]}
    for name in ("NO_PROXY", "no_proxy"):
        assert values[name].startswith("$(NO_PROXY),$(no_proxy),localhost,")


@pytest.mark.parametrize("said", [{"value": ".corp.example"}, {"valueFrom": {"configMapKeyRef": {"name": "net", "key": "direct"}}}])
@pytest.mark.parametrize("name", ["NO_PROXY", "no_proxy"])
def test_no_proxy_is_kept_in_both_spellings(name: str, said: dict[str, Any]) -> None:
    """curl reads `no_proxy` before `NO_PROXY`, Go the other way round."""
    told = {one.pop("name"): one for one in injected(pod(container={"env": [{"name": name, **said}]}))["containers"][0]["env"]}
    assert told["NO_PROXY"] == told["no_proxy"]
    if "value" in said:  # cloud credentials worked before, without a proxy
        assert told["NO_PROXY"]["value"].startswith(".corp.example,localhost,") and "169.254.169.254" in told["NO_PROXY"]["value"]
    else:
        assert told["NO_PROXY"] == said
    assert told["HTTP_PROXY"] == {"value": "http://127.0.0.1:15001"}


def test_only_the_init_container_needs_privileges() -> None:
    spec = injected(pod({"mode": "transparent", "outbound-ports": "80, 8000-8099", "exclude-outbound-ports": "8081"}))
    redirect, agent = spec["initContainers"]
    assert redirect["securityContext"]["capabilities"] == {"drop": ["ALL"], "add": ["NET_ADMIN"]}
    assert redirect["command"][5:9] == ["--outbound-ports", "80,8000-8099", "--exclude-outbound-ports", "8081"]
    assert agent["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert "env" not in spec["containers"][0]


def test_application_sharing_the_agent_uid_is_reported() -> None:
    found = inject(pod({"mode": "transparent"}, securityContext={"runAsUser": 15001}), InjectorConfig())
    assert found.warnings == ("pilotfish: container web runs as user 15001, whose connections are not redirected",)


@pytest.mark.parametrize("port", ["http", 8080, "8080"])
def test_probes_of_an_intercepted_port_reach_the_application(port: Any) -> None:
    container = {
        "readinessProbe": {"httpGet": {"port": port, "path": "/ok"}, "periodSeconds": 3},
        "livenessProbe": {"tcpSocket": {"port": 9000}},
        "startupProbe": {"httpGet": {"port": port, "host": "elsewhere"}},
    }
    web = injected(pod({"mode": "transparent", "inbound-port": "8080"}, container))["containers"][0]
    assert web["readinessProbe"] == {"httpGet": {"port": 15022, "path": "/ok"}, "periodSeconds": 3}
    assert web["livenessProbe"] == container["livenessProbe"]
    assert web["startupProbe"] == container["startupProbe"]


def test_requests_and_limits_fit_the_cache() -> None:
    assert agent_of(injected(pod()))["resources"] == {
        "requests": {"cpu": "50m", "memory": "64Mi"},
        "limits": {"cpu": "1", "memory": "256Mi"},
    }
    larger = agent_of(injected(pod({"cache-size": "512MiB", "cpu-request": "200m", "memory-limit": "2Gi"})))
    assert larger["resources"] == {"requests": {"cpu": "200m", "memory": "568Mi"}, "limits": {"cpu": "1", "memory": "2Gi"}}
    assert {"name": "PILOTFISH_CACHE_SIZE", "value": str(512 * 1024 * 1024)} in larger["env"]
    assert agent_of(injected(pod({"cpu-request": "1500m"})))["resources"]["limits"]["cpu"] == "1500m"


def test_guaranteed_qos_is_kept_and_pod_resources_grow() -> None:
    resources = agent_of(injected(pod(container={"resources": GUARANTEED})))["resources"]
    assert resources["requests"] == resources["limits"]
    redirected = injected(pod({"mode": "transparent"}, {"resources": GUARANTEED}))  # the QoS class includes init containers
    assert is_guaranteed([*redirected["initContainers"], *redirected["containers"]])
    whole = {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"cpu": "1"}}
    spec = injected(pod(resources=whole), InjectorConfig(kubernetes="1.37"))
    assert spec["resources"] == {"requests": {"cpu": "550m", "memory": str(1088 * 1024 * 1024)}, "limits": {"cpu": "2"}}


@pytest.mark.parametrize(
    ("spec", "hook"),
    [
        ({}, {"sleep": {"seconds": 5}}),
        ({"terminationGracePeriodSeconds": 4}, {"sleep": {"seconds": 2}}),
        ({"terminationGracePeriodSeconds": 1}, None),
        ({"restartPolicy": "Never"}, None),
    ],
)
def test_server_shutdown_is_delayed_until_after_withdrawal(spec: dict[str, Any], hook: Any) -> None:
    assert injected(pod(**spec))["containers"][0].get("lifecycle", {}).get("preStop") == hook


def test_existing_prestop_hook_is_kept() -> None:
    lifecycle = {"preStop": {"exec": {"command": ["/bye"]}}}
    assert injected(pod(container={"lifecycle": lifecycle}))["containers"][0]["lifecycle"] == lifecycle


@pytest.mark.parametrize(("policy", "alone"), [("Never", "3s"), ("OnFailure", "310s")])
def test_a_job_ends_without_native_sidecars_too(policy: str, alone: str) -> None:
    spec = injected(pod(restartPolicy=policy), InjectorConfig(kubernetes="1.27"))
    assert spec["shareProcessNamespace"] is True
    assert agent_of(spec)["command"][-2:] == ["--until-alone", alone]
    assert "shareProcessNamespace" not in injected(pod(restartPolicy=policy))


@pytest.mark.parametrize("apart", [{"shareProcessNamespace": False}, {"hostPID": True}])
def test_job_agent_without_process_visibility_does_not_exit_early(apart: dict[str, Any]) -> None:
    given, config = pod(restartPolicy="Never", **apart), InjectorConfig(kubernetes="1.27")
    spec = injected(given, config)
    assert "--until-alone" not in agent_of(spec)["command"]
    assert spec.get("shareProcessNamespace") == given["spec"].get("shareProcessNamespace")  # Kubernetes refuses it beside hostPID
    assert "/drain" in inject(given, config).warnings[0]


def test_the_configuration_is_the_injectors_or_a_config_map_of_the_namespace() -> None:
    found = inject(pod(), InjectorConfig(), "services: {}\n").pod
    assert found["metadata"]["annotations"]["pilotfish.io/agent-config"] == "services: {}\n"
    assert "downwardAPI" in found["spec"]["volumes"][0]
    volume = injected(pod({"config": "shop"}))["volumes"][0]
    assert volume["configMap"] == {"name": "shop"}


@pytest.mark.parametrize(("said", "expected"), [(None, "pilotfish-data"), ("scratch,tmp", "scratch,tmp,pilotfish-data")])
def test_agent_volume_does_not_block_node_drain(said: str | None, expected: str) -> None:
    """The cluster autoscaler does not evict a pod whose `emptyDir` is not marked as safe."""
    key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    given = pod()
    given["metadata"]["annotations"] |= {} if said is None else {key: said}
    found = inject(given, InjectorConfig()).pod
    assert found["metadata"]["annotations"][key] == expected
    assert {volume["name"] for volume in found["spec"]["volumes"] if "emptyDir" in volume} == {"pilotfish-data"}
    assert inject(found, InjectorConfig()).pod == found


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (pod({"inject": "false"}), "pilotfish.io/inject is false"),
        (pod(hostNetwork=True), "in its node's network"),
        ({**pod(), "metadata": {"annotations": {"kubernetes.io/config.mirror": "a"}}}, "mirror"),
        (pod(os={"name": "windows"}), "Linux"),
        (pod(nodeSelector={"kubernetes.io/os": "windows"}), "Linux"),
    ],
)
def test_some_pods_are_left_as_they_are(given: dict[str, Any], reason: str) -> None:
    found = inject(given, InjectorConfig())
    assert found.pod is given
    assert reason in found.reason


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (pod({"cache-sise": "1GiB"}), "annotation pilotfish.io/cache-sise is unknown; did you mean pilotfish.io/cache-size?"),
        (pod({"cache-size": "lots"}), "annotation pilotfish.io/cache-size: found 'lots'"),
        (pod({"cache-size": "1MiB"}), "at least 8MiB"),
        (pod({"memory-limit": "128"}), "annotation pilotfish.io/memory-limit: found '128', which is less than 1Mi"),
        (pod({"memory-limit": "512m"}), "annotation pilotfish.io/memory-limit: found '512m', which is less than 1Mi"),
        (pod({"memory-request": "128"}, {"resources": GUARANTEED}), "annotation pilotfish.io/memory-request: found '128', which is less"),
        (pod({"mode": "magic"}), "annotation pilotfish.io/mode: found 'magic'"),
        (pod({"inject": "perhaps"}), "expected true or false"),
        (pod({"outbound-ports": "99999"}), "expected ports from 1 to 65535"),
        (pod({"outbound-ports": "90-80"}), "the lower one first"),
        (pod({"exclude-outbound-networks": "home"}), "expected a network such as 10.0.0.0/8"),
        (pod({"inbound-port": "15001"}), "which the agent itself uses"),
        (pod(containers=[{"name": "pilotfish", "image": "mine"}]), "a container of the pod is called pilotfish"),
        (pod({"injected": "1"}, containers=[{"name": "pilotfish", "image": "mine"}]), "no container other than the agent"),
        (pod(volumes=[{"name": "pilotfish-config", "emptyDir": {}}]), "a volume of the pod is called pilotfish-config"),
        (pod(container={"ports": [{"containerPort": 15020}]}), "container web has port 15020, which the agent needs"),
        (pod(initContainers=[{"name": "istio-proxy", "image": "proxyv2", "restartPolicy": "Always"}]), "Istio's proxy"),
        ({"spec": {"containers": []}}, "it has no containers"),
        ({"spec": {"containers": "web"}}, "not a pod: Expected `array`, got `str`"),
        (None, "not a pod"),
    ],
)
def test_invalid_annotations_are_reported(given: Any, words: str) -> None:
    with pytest.raises(BadPod) as caught:
        inject(given, InjectorConfig())
    assert words in str(caught.value)


def test_the_admin_api_can_be_kept_from_the_application() -> None:
    agent = agent_of(injected(pod({"admin": "agent"})))
    variables = {one["name"]: one.get("value") for one in agent["env"]}
    assert variables["PILOTFISH_LISTEN_ADMIN"] == variables["PILOTFISH_ADMIN"] == "unix:/var/lib/pilotfish/admin.sock"


def test_defaults_are_the_injectors_and_annotations_win() -> None:
    config = InjectorConfig(defaults=SidecarConfig(mode="none", cpu_limit="2"), region="eu", ip_families=("ipv4", "ipv6"), image="agents:7")
    agent = agent_of(injected(pod({"cpu-limit": "500m"}), config))
    values = {one["name"]: one.get("value") for one in agent["env"]}
    assert (agent["image"], agent["resources"]["limits"]["cpu"]) == ("agents:7", "500m")
    assert (values["PILOTFISH_AGENT_REGION"], values["PILOTFISH_LISTEN_HEALTH"]) == ("eu", "0.0.0.0:15021,[::]:15021")


FLEET = "cluster: { bind: '0.0.0.0:7946', keyring_file: /etc/pilotfish-secret/keyring.json, wan: { bind: '[::]:7947' } }\n"


def test_pod_secret_is_mounted_beside_the_shared_one() -> None:
    config = InjectorConfig(defaults=SidecarConfig(secret="keys"))
    for annotations in ({"secret": "mine"}, {"secret": "mine", "config": "web"}):
        spec = injected(pod(annotations), config)
        volume = next(one for one in spec["volumes"] if one["name"] == "pilotfish-secret")
        assert [source["secret"]["name"] for source in volume["projected"]["sources"]] == ["keys", "mine"]
    assert injected(pod(), config)["volumes"][-1]["secret"] == {"secretName": "keys"}


@pytest.mark.parametrize("port", [7946, 7947])
def test_ports_reserved_for_agents_are_rejected(port: int) -> None:
    loki = pod(container={"ports": [{"containerPort": port}]})
    with pytest.raises(BadPod, match=f"container web has port {port}, which the agent needs"):
        inject(loki, InjectorConfig(), FLEET)
    assert inject(loki, InjectorConfig()).reason == ""
    named = pod({"config": "web"}, {"ports": [{"containerPort": port}]})
    assert inject(named, InjectorConfig(), FLEET).reason == ""


def test_a_configuration_in_the_injectors_own_annotation_is_refused_and_not_replaced() -> None:
    with pytest.raises(BadPod, match=r"name a ConfigMap with pilotfish\.io/config"):
        inject(pod({"agent-config": "services: {}"}), InjectorConfig())


@pytest.mark.parametrize("length", [64, 65, 253])
def test_long_pod_name_gives_a_valid_agent_id(length: int) -> None:
    ids = []
    for last in "ab":
        given = pod()
        given["metadata"]["name"] = name = "x" * (length - 1) + last
        env = {one["name"]: one.get("value", "") for one in agent_of(injected(given))["env"]}
        ids.append(env["PILOTFISH_AGENT_ID"].replace("$(POD_NAME)", name).replace("$(POD_NAMESPACE)", "n" * 63))
    assert ids[0] != ids[1] and max(map(len, ids)) <= 128
    assert problems_of_cluster(ClusterConfig(bind="127.0.0.1:0", keys=("A" * 43 + "=",)), ids[0]) == []


@pytest.mark.parametrize("empty", [{}, {"value": ""}])
def test_empty_no_proxy_gets_the_default_hosts(empty):
    def values(env):
        return {one["name"]: one.get("value") for one in injected(pod(container={"env": env}))["containers"][0]["env"]}

    assert values([{"name": "NO_PROXY", **empty}]) == values([])


def test_durable_data_on_an_empty_dir_gets_a_warning() -> None:
    config = "documents: {data: /var/lib/pilotfish/documents}"
    (warning,) = inject(pod(), InjectorConfig(), config).warnings
    assert "/var/lib/pilotfish/documents is on an emptyDir" in warning
    durable = pod({"data-volume": "data"}, volumes=[{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}])
    assert inject(durable, InjectorConfig(), config).warnings == ()


@pytest.mark.parametrize(
    ("mode", "context", "checks"),
    [
        ("transparent", {"capabilities": {"add": ["NET_BIND_SERVICE"]}}, True),
        ("transparent", {"capabilities": {"add": ["CAP_NET_ADMIN"]}}, False),
        ("transparent", {"privileged": True}, False),
        ("proxy", {}, False),
    ],
)
def test_servers_are_checked_only_where_no_other_firewall_rules_can_apply(mode: str, context: dict[str, Any], checks: bool) -> None:
    spec = injected(pod({"mode": mode}, {"securityContext": context}))
    assert (CHECK_SERVERS_VARIABLE in names(agent_of(spec)["env"])) is checks
