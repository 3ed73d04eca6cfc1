"""What pods and callers learn from a Service's annotations for shards, scaling and a canary."""

import msgspec
import pytest

from agent.fleet.coordinator.annotations import rollout_plan, scaling_policy
from agent.fleet.discovery.own_services import OwnServices
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.discovery.catalog import Catalog
from agent.fleet.injector.discovery.findings import pod_problem
from agent.fleet.injector.discovery.objects import EndpointSlice, Service
from agent.fleet.injector.pod import inject

SHARDED = {"shard-key": "header:X-Room, path:/rooms/{key}", "shard-mode": "exclusive"}
VALID = {**SHARDED, "scaling": "max_replicas=4", "canary": "chat-canary"}
PORTS = ({"port": 80, "targetPort": 15006},)


def service(name, annotations, ports=PORTS):
    metadata = {"namespace": "shop", "name": name, "annotations": {f"pilotfish.io/{key}": text for key, text in annotations.items()}}
    spec = {"clusterIPs": [f"10.96.0.{len(name)}"], "ports": ports, "selector": {"app": name}}
    return msgspec.convert({"metadata": metadata, "spec": spec}, Service)


class Cluster:
    def __init__(self, annotations, has_history=True):
        self.catalog = Catalog("cluster.local", lambda term: None)
        self.chat = service("chat", annotations)
        for one, pod in ((self.chat, "old"), (service("chat-canary", {}), "new")):
            self.catalog.update_service(None, one, {} if has_history else None)
            self.select(one.metadata.name, pod)

    def select(self, name, pod):
        metadata = {"namespace": "shop", "name": f"{name}-{pod}", "labels": {"kubernetes.io/service-name": name}}
        endpoints = [{"addresses": ["10.0.0.1"], "conditions": {"ready": False}, "targetRef": {"name": pod}}]
        self.catalog.slices.update(
            None, msgspec.convert({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}, EndpointSlice)
        )

    def annotate(self, annotations, ports=PORTS):
        before, self.chat = self.chat, service("chat", annotations, ports)
        self.catalog.update_service(before, self.chat)

    def memberships(self, pod, namespace="shop"):
        return self.catalog.resolve(namespace, f"/{pod}", 0)[0].memberships

    def callers_shards(self, port=80):
        return self.catalog.resolve("shop", "chat", port)[0].services[f"chat.shop:{port}"].shards


def test_unready_pods_the_canary_and_callers_get_one_set():
    cluster = Cluster(VALID)
    (old,), (new,) = cluster.memberships("old"), cluster.memberships("new")
    assert (old.shards.set, old.shards.key, old.shards.mode) == ("chat.shop", ("header:X-Room", "path:/rooms/{key}"), "exclusive")
    assert (old.shards.canary, new.shards.canary, new.shards.set) == ("", "chat-canary.shop", "chat.shop")
    assert (old.declaration.scaling, old.declaration.canary) == ("max_replicas=4", "chat-canary.shop:80")
    assert cluster.callers_shards() == old.shards
    assert cluster.memberships("old", "staging") == ()


def test_callers_route_only_the_port_that_leads_to_the_agent():
    cluster = Cluster({})
    cluster.annotate(SHARDED, [{"port": 9090, "name": "metrics"}, {"port": 80, "targetPort": "pilotfish-in"}])
    assert (cluster.callers_shards(9090), cluster.callers_shards(80).port) == (None, 80)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ({"shard-key": "room"}, "shard-key: found 'room'"),
        ({"shard-key": "header:Ràum"}, "ASCII"),
        ({"shard-key": ""}, "shard-mode: is set, but pilotfish.io/shard-key is not"),
        ({"shard-mode": "exclusiv"}, "expected one of affinity, slices, exclusive"),
        ({"shard-set": "a/b"}, "shard-set: found the set 'a/b'"),
        ({"scaling": "max_replica=4"}, "max_replica"),
        ({"scaling": "max_replicas=4 start_up=5 minutes"}, "start_up: found '5 minutes'"),
        ({"scaling": "max_replicas=4, metrics.cpu=70"}, "metrics.cpu: found 70, expected a share"),
        ({"scaling": "max_replicas: 4"}, "expected NAME=VALUE"),
        ({"scaling": "max_replicas=[4"}, "expected a YAML value"),
        ({"scaling": "max_replicas=4 kubernetes.namespace=other"}, "expected the Service's own"),
        ({"scaling": "max_replicas=4 webhook=http://127.0.0.1/"}, "webhook: can only be set"),
        ({"canary": "chat"}, "another Service"),
        ({"canary-policy": "steps=50%,20%"}, "expected rising shares"),
    ],
)
def test_a_mistake_is_reported_and_changes_nothing(mistake, message):
    cluster = Cluster(VALID)
    before = [cluster.memberships(pod)[0].shards for pod in ("old", "new")]
    cluster.annotate(VALID | mistake)
    (problem,) = cluster.catalog.problems(cluster.chat)
    assert message in problem
    assert [cluster.memberships(pod)[0].shards for pod in ("old", "new")] == before
    declaration = cluster.memberships("old")[0].declaration
    assert declaration.scaling == (None if "scaling" in mistake else "max_replicas=4")
    assert declaration.canary == (None if {"canary", "canary-policy"} & set(mistake) else "chat-canary.shop:80")


def test_a_misspelt_name_or_a_missing_canary_removes_nothing():
    cluster = Cluster(VALID)
    before = cluster.callers_shards()
    cluster.annotate({"shardkey": "client", "scalling": "max_replicas=4", "canary": "chat-cannary"})
    (old,) = cluster.memberships("old")
    assert (old.shards, old.declaration.scaling, old.declaration.canary) == (before, None, None)
    assert "found no Service chat-cannary" in cluster.catalog.problems(cluster.chat)[-1]


def test_after_an_injector_restart_a_mistake_keeps_running_pods_and_holds_back_new_ones():
    running, new = OwnServices(None), OwnServices(None)
    running.update(Cluster(SHARDED).memberships("old"))
    before = running.shards
    restarted = Cluster(SHARDED | {"shard-mode": "exclusiv"}, has_history=False)
    for pod in (running, new):
        pod.update(restarted.memberships("old"))
    assert (running.shards, running.undecided, new.undecided) == (before, "", "chat.shop")
    restarted.annotate(SHARDED)
    new.update(restarted.memberships("old"))
    assert (new.shards, new.undecided) == (before, "")


def test_only_the_end_of_sharding_takes_a_pod_out_of_its_set():
    cluster, old, new = Cluster(VALID), OwnServices(None), OwnServices(None)
    for annotations in (VALID, SHARDED):
        cluster.annotate(annotations)
        old.update(cluster.memberships("old"))
        new.update(cluster.memberships("new"))
        assert (old.shards.canary, new.shards.canary) == ("", "chat-canary.shop")
    old.update(())
    assert (old.shards.set, old.shards.canary) == ("chat.shop", "chat.shop")
    cluster.annotate({})
    old.update(cluster.memberships("old"))
    assert old.shards is None


def test_a_pod_in_both_services_is_the_canary():
    cluster, pod = Cluster(VALID), OwnServices(None)
    cluster.select("chat", "new")
    pod.update(cluster.memberships("new"))
    assert pod.shards.canary == "chat-canary.shop"


@pytest.mark.parametrize(
    "text",
    ["steps=50%,100% step_for=15s", "steps=50% 100%,\r\nstep_for = 15s,\n", "step_for=15, steps=[0.5, 1]", "steps=0.5 1 step_for=15s"],
)
def test_spellings_of_a_canary_policy(text):
    plan = rollout_plan("new", text)
    assert (plan.steps, plan.step_for) == ((0.5, 1.0), 15.0)


def test_a_scaling_policy_takes_the_commands_entries():
    policy = scaling_policy("chat.shop", "max_replicas=4\nmetrics.cpu=70%\nkubernetes.kind=statefulsets\npools=[{name: a, price_hour: 1}]")
    assert (policy.metrics[0].value, policy.kubernetes.kind, policy.kubernetes.name, policy.pools[0].name) == (
        0.7,
        "statefulsets",
        "chat",
        "a",
    )


@pytest.mark.parametrize(
    ("config", "annotations", "target", "problem"),
    [
        ("control: {}", {"inbound-port": "8080"}, 8080, ""),
        ("control: {}", {"inbound-port": "8080", "redirect": "node"}, 8080, ""),
        ("control: {}", {"inbound-port": "8080", "redirect": "none"}, 15006, ""),
        ("control: {}", {"inbound-port": "8080", "redirect": "none"}, 8080, "set targetPort to 15006"),
        ("control: {}", {"mode": "transparent"}, 8080, "pilotfish.io/inbound-port"),
        ("egress: {}", {"inbound-port": "8080"}, 8080, "fleet.namespaces"),
    ],
)
def test_pods_that_would_not_follow_the_annotations_are_explained(config, annotations, target, problem):
    metadata = {"annotations": {f"pilotfish.io/{name}": text for name, text in annotations.items()}}
    pod = inject({"metadata": metadata, "spec": {"containers": [{"name": "chat"}]}}, InjectorConfig(), config).pod
    found = pod_problem(service("chat", SHARDED, [{"port": 80, "targetPort": target}]), pod, is_sharded=True)
    assert problem in found if problem else found == ""


def test_a_pod_that_does_not_exist_yet_gets_the_shards_of_the_services_that_will_select_it():
    catalog = Cluster(VALID).catalog
    catalog.update_service(None, service("web", {"scaling": "max_replicas=4"}))

    def shards(app, namespace="shop"):
        return [(one.shards.set, one.shards.canary) for one in catalog.sharded_memberships(namespace, {"app": app, "hash": "1"})]

    assert (shards("chat"), shards("chat-canary")) == ([("chat.shop", "")], [("chat.shop", "chat-canary.shop")])
    assert shards("web") == shards("chat", "test") == []


@pytest.mark.parametrize(
    ("canary_ports", "moved", "problems"),
    [
        ([{"port": 80}, {"port": 9090}], {9090: 9090, 80: 80}, 0),
        ([{"port": 8080, "name": "http"}, {"port": 9090}], {9090: 9090, 80: 8080}, 0),
        ([{"port": 80}], {80: 80}, 1),
    ],
)
def test_a_canary_takes_each_port_that_it_has(canary_ports, moved, problems):
    cluster = Cluster({})
    cluster.catalog.update_service(service("chat-canary", {}), service("chat-canary", {}, canary_ports))
    cluster.annotate({"canary": "chat-canary"}, [{"port": 9090, "name": "admin"}, {"port": 80, "name": "http"}])
    declaration = cluster.memberships("old")[0].declaration
    assert {declaration.port: int(declaration.canary.rpartition(":")[2]), **declaration.other_ports} == moved
    assert ["has no port 9090" in problem for problem in cluster.catalog.problems(cluster.chat)] == [True] * problems
