"""Scaling judges a Deployment by its pods, and adds replicas for latency only while that helps."""

from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.scaling.autoscaler import Autoscaler
from agent.fleet.coordinator.scaling.core.engine import Engine, Observation
from agent.fleet.coordinator.scaling.core.targets import Reading
from agent.fleet.coordinator.scaling.observations import Observations
from agent.fleet.coordinator.scaling.pod_metrics import MeasuredPod, application_usage
from agent.fleet.coordinator.scaling.policy import ScalingPolicy, ScalingStatus, contradictions, read_stored_policy
from agent.fleet.coordinator.scaling.status_cache import in_namespace
from agent.fleet.coordinator.workloads.pod import Pod

NOTHING = ScalingStatus(at=0, current=0, replicas=0)
WEB = {"namespace": "shop", "name": "web"}
WALL = 3600.0


ONE_CORE = {"requests": {"cpu": "1"}}


def policy(metric="cpu", value=0.5, **more):
    return msgspec.convert({"max_replicas": 40, "metrics": [{"metric": metric, "value": value}], **more}, ScalingPolicy)


def agent(name, namespace="shop", application="healthy", ingress=None, upgrades_per_s=0.0, **metrics):
    replica = {"service": "web", "namespace": namespace, "pod": name, "application": application, "metrics": {"requests": 0, **metrics}}
    replica["upgrades_per_s"] = upgrades_per_s
    return AgentRecord(f"{name}.{namespace}", report=decode({"replica": replica, "services": {"application": ingress or {}}}))


def caller(service, namespace="front", **stats):
    return AgentRecord(f"caller.{namespace}", report=decode({"replica": {"namespace": namespace}, "services": {service: stats}}))


def at(seconds):
    return f"1970-01-01T{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}Z"


class Cluster:
    """The pods of `web`, and their CPU use of one core each."""

    def __init__(self):
        self.pods, self.agents, self.samples = {}, [], {}

    def add(self, cpu, count=1, ready=True, since=0, has_agent=True, resources=ONE_CORE, **metadata):
        for _ in range(count):
            name = f"web-{len(self.pods)}"
            condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": at(since)}
            metadata |= {"name": name, "namespace": "shop", "labels": {"app": "web"}}
            containers = [{"name": "app", "resources": resources}, {"name": "pilotfish", "resources": {"requests": {"cpu": "50m"}}}]
            self.pods["shop", name] = msgspec.convert(
                {"metadata": metadata, "spec": {"containers": containers}, "status": {"startTime": at(since), "conditions": [condition]}},
                Pod,
            )
            usage = {"metadata": {}, "timestamp": at(3600), "window": "15.5s", "containers": [{"name": "app", "usage": {"cpu": str(cpu)}}]}
            self.samples[name] = application_usage(msgspec.convert(usage, MeasuredPod))
            self.agents += [agent(name, cpu=0.01, cpu_capacity=float(resources.get("limits", {"cpu": 1})["cpu"]))] if has_agent else []
        return self

    def decide(self, current, chosen=None):
        usage = SimpleNamespace(sample=lambda replica: self.samples.get(replica.name), is_absent=lambda _: not self.samples)
        observations = Observations(self.agents, usage, SimpleNamespace(in_namespace=lambda _: self.pods))
        return Autoscaler("web", chosen or policy(kubernetes=WEB), NOTHING, 0.0).decide(
            0.0, WALL, observations, current, selectors=("app=web",)
        )


@pytest.mark.parametrize("extra", [{"ready": False}, {"since": 3590}, {"deletionTimestamp": at(3590)}], ids=str)
def test_the_cpu_of_a_starting_or_terminating_pod_adds_no_replica(extra):
    assert Cluster().add(0.5, 2).add(1.0, **extra).decide(2).replicas == 2


def test_a_pod_that_has_been_ready_throughout_its_sample_counts():
    assert Cluster().add(0.5, 2).add(1.0, since=3580).decide(3).replicas == 4


def test_pods_without_an_agent_count_with_their_own_use():
    assert Cluster().add(0.3, 2).add(0.3, 8, has_agent=False).decide(10).replicas == 6


def test_cpu_is_a_share_of_the_request_unless_the_policy_was_stored_for_the_limit():
    cluster = Cluster().add(1.0, 4, resources={"requests": {"cpu": "500m"}, "limits": {"cpu": "2"}})
    fields = {"max_replicas": 40, "metrics": [{"metric": "cpu", "value": 0.7}], "kubernetes": WEB}
    new, stored = msgspec.convert(fields, ScalingPolicy), read_stored_policy(msgspec.json.encode(fields))
    assert (cluster.decide(4, new).asked, cluster.decide(4, stored).asked) == (12, 3)
    assert [read_stored_policy(msgspec.json.encode(one)) for one in (new, stored)] == [new, stored]


def test_the_count_holds_without_metrics_server():
    cluster = Cluster().add(0.95, 4)
    cluster.samples.clear()
    decision = cluster.decide(4)
    assert decision.asked == 4 and "cpu: install metrics-server" in " ".join(decision.reasons)


def test_the_count_holds_without_a_request():
    decision = Cluster().add(0.01, 4, resources={}).decide(4)
    assert decision.asked == 4 and "set resources.requests.cpu" in " ".join(decision.reasons)


def test_a_behavior_keeps_the_defaults_that_it_omits():
    given = policy(behavior={"scale_up": {"stabilization_window": 5}, "scale_down": {"tolerance": 0.2}}).behavior
    assert (given.scale_up.tolerance, given.scale_down.stabilization_window, given.scale_down.reversal_window) == (0.03, 120, 1800)


@pytest.mark.parametrize(("metric", "value"), [("in_flight", 10), ("requests", 10), ("p99_s", 1)])
def test_the_count_holds_while_callers_bypass_the_agents(metric, value):
    replicas = [agent(f"web-{number}", in_flight=0) for number in range(3)]
    bypassed = decide([*replicas, caller("web", requests_per_s=4, in_flight=40)], 3, metric=metric, value=value)
    assert bypassed.asked == 3 and "bypass" in " ".join(bypassed.reasons)
    probed = caller("web", requests_per_s=4, probes_per_s=4, in_flight=1, probes_open=1)
    assert decide([*replicas, probed], 3, metric=metric, value=value).asked < 3


def decide(agents, current=None, **more):
    return Autoscaler("web", policy(**more), NOTHING, 0.0).decide(0.0, WALL, Observations(agents), current)


def test_replicas_that_cannot_be_seen_are_not_idle():
    assert decide([agent("a", cpu=0.4), agent("b", cpu=0.4)], 10, kubernetes=WEB).replicas == 10


@pytest.mark.parametrize("target", [{"metric": "cpu"}, {"metric": "p99_s"}])
@pytest.mark.parametrize("fault", [{"application": "unhealthy"}, {"ingress": {"requests_per_s": 9, "errors_per_s": 9}}])
def test_failing_replicas_are_not_scaled_down(fault, target):
    assert decide([agent(name, cpu=0.01, p99_s=0.001, **fault) for name in "abc"], **target).asked == 3
    assert decide([agent(name, cpu=0.01, p99_s=0.001) for name in "abc"], **target).asked < 3


def test_overloaded_replicas_that_fail_their_health_checks_are_scaled_up():
    assert decide([agent(name, application="unhealthy", in_flight=30) for name in "ab"], metric="in_flight", value=10).replicas == 6


def test_a_newly_applied_policy_waits_for_its_stabilization_window():
    idle = [agent(name, cpu=0.01) for name in "abc"]
    assert (decide(idle).replicas, decide(idle, apply=True).replicas) == (1, 3)


def test_the_surge_of_a_rolling_update_is_not_recommended():
    autoscaler = Autoscaler("web", policy(), ScalingStatus(at=1.0, current=3, replicas=3), 0.0)
    agents = [*(agent(name, cpu=0.48) for name in "abc"), agent("d", application="starting", cpu=0.0)]
    assert autoscaler.decide(0.0, WALL, Observations(agents), None).replicas == 3


def test_another_namespace_does_not_count():
    autoscaler = Autoscaler("web", policy(), NOTHING, 0.0)
    autoscaler.update_status(autoscaler.decide(0.0, WALL, Observations([agent("a", cpu=0.5)]), None), WALL, None)
    agents = [agent("a", cpu=0.5), agent("b", "test", cpu=5.0), caller("web", "test", requests_per_s=100)]
    decision = autoscaler.decide(5.0, WALL, Observations(agents), None)
    assert (decision.replicas, decision.load) == (1, 0) and "their policy would be web.test" in decision.reasons[-1]
    staging = Autoscaler("web.test", policy(), NOTHING, 0.0)
    staging.update_status(staging.decide(0.0, WALL, Observations(agents), None), WALL, None)
    statuses = {"web": autoscaler.status, "web.test": staging.status}
    assert [in_namespace(statuses, namespace)["web"].replicas for namespace in ("shop", "test")] == [1, 10]
    assert in_namespace(statuses, "other") == {}


@pytest.mark.parametrize(
    ("agents", "expected"),
    [
        ([agent("a", cpu=0.0)], 0),
        ([agent("a", cpu=0.0, in_flight=20)], 1),
        ([agent("a", cpu=0.45)], 1),
        ([agent("a", cpu=0.0, requests=1, upgrades_per_s=1)], 1),
        ([agent("a", cpu=0.0), caller("web.shop:80", in_flight=1)], 1),
        ([agent("a", cpu=0.0), caller("web.test:80", in_flight=1)], 0),
    ],
)
def test_only_a_service_that_is_not_in_use_is_scaled_to_zero(agents, expected):
    autoscaler = Autoscaler("web", policy(min_replicas=0, idle=60.0, kubernetes=WEB), NOTHING, 0.0)
    assert autoscaler.decide(100.0, WALL, Observations(agents), 1).replicas == expected


def replicas_wanted(fleets):
    """The most that four replicas with ten open streams each are asked to become. `fleets` has the agents at each decision."""
    autoscaler = Autoscaler("web", policy("in_flight", 10), NOTHING, 0.0)
    return max(autoscaler.decide(5.0 * number, WALL, Observations(agents), 4).asked for number, agents in enumerate(fleets))


def streaming(requests_per_s, upgrades_per_s=0.0):
    replicas = [agent(name, in_flight=10, requests=requests_per_s / 4, upgrades_per_s=upgrades_per_s / 4) for name in "abcd"]
    return [*replicas, caller("web", requests_per_s=requests_per_s, tunnels_per_s=upgrades_per_s)]


@pytest.mark.parametrize(("upgrades_per_s", "expected"), [(38, 4), (0, 12)])
def test_reconnecting_websockets_are_no_surge(upgrades_per_s, expected):
    assert replicas_wanted([streaming(2)] * 50 + [streaming(40, upgrades_per_s)]) == expected


def test_requests_that_a_terminating_pod_has_handed_over_are_no_surge():
    leaving = agent("e", in_flight=10, requests=25)  # its last report predates the hand-over
    leaving.draining = True
    assert replicas_wanted([streaming(100)] * 50 + [[*streaming(100), leaving]]) == 4


@pytest.mark.parametrize("requests_per_s", [0.05, 1, 10])
def test_random_arrivals_are_no_surge(requests_per_s):
    random = Random(1)
    counts = [sum(random.random() < requests_per_s / 200 for _ in range(1000)) for _ in range(200)]
    assert replicas_wanted(streaming(count / 5) for count in counts) == 4


def test_a_woken_service_has_time_to_start_and_its_callers_hold_requests():
    autoscaler = Autoscaler("web", policy(min_replicas=0, idle=10.0, kubernetes=WEB), NOTHING, 0.0)
    idle = Observations([caller("web")])
    autoscaler.woken = True
    assert [autoscaler.decide(now, WALL, idle, current).replicas for now, current in ((100.0, 0), (150.0, 1))] == [1, 1]
    assert autoscaler.hold_s(150.0) == 90
    autoscaler.decide(155.0, WALL, Observations([agent("a", cpu=0.0)]), 1)
    assert autoscaler.hold_s(155.0) == 0


def test_requests_are_not_held_for_a_service_that_may_run_without_agents():
    autoscaler = Autoscaler("web", policy(min_replicas=0), NOTHING, 0.0)
    autoscaler.decide(0.0, WALL, Observations(()), None)
    assert autoscaler.hold_s(0.0) == 0


def test_kinds():
    def is_valid(kind):
        return not contradictions(policy(kubernetes={**WEB, "kind": kind}))

    assert all(map(is_valid, ["rollouts", "leaderworkersets.leaderworkerset.x-k8s.io"]))
    assert not any(map(is_valid, ["", "Deployment", "pods", "a.b/../c"]))


def scale_for_latency(latency_s, load, seconds=600):
    """Return the desired count at each decision, starting from 2. A replica takes a minute to start."""
    engine, ready_at, counts = Engine(policy("p99_s", 0.25)), [0, 0], []
    for now in range(0, seconds, 5):
        ready = sum(moment <= now for moment in ready_at)
        readings = (Reading(True, {"p99_s": latency_s(load(now) / ready)}),) * ready
        wanted = engine.decide(now, now, Observation(len(ready_at), readings, load(now))).replicas
        ready_at = (ready_at + [now + 60] * wanted)[:wanted]
        counts.append(wanted)
    return counts


def test_a_slow_dependency_costs_one_step():
    assert max(scale_for_latency(lambda _: 3.0, lambda _: 20)) == 4


def test_steps_continue_while_they_help():
    assert scale_for_latency(lambda each: each / 40, lambda _: 160)[-1] == 16


def test_a_surge_does_not_wait_for_steps():
    counts = scale_for_latency(lambda each: 0.2 if each <= 10 else 30.0, lambda now: 20 if now < 60 else 200)
    assert (counts[11], counts[12], max(counts)) == (2, 20, 20)
