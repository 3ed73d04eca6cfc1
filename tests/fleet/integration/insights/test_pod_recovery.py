"""Prediction from a pod's own usage and limit, and the mode `drain`, with real agents and a mock Kubernetes API."""

from contextlib import ExitStack
from time import monotonic

import pytest
from aiohttp import web

from tests.fleet.integration.insights.test_recovery import FAST, audited, control, reaches
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.kubernetes.pod_objects import MIB, pod_metrics, running_pod
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


class Cluster(WatchApi):
    """Pods with agents that belong to no service, and their coordinator."""

    def __init__(self):
        super().__init__()
        self.used_mib = {}
        self.leaking_since = {}
        self.has_metrics = True

    def add_routes(self, router):
        router.add_get("/apis/metrics.k8s.io/v1beta1/namespaces/shop/pods", self._metrics)
        super().add_routes(router)

    async def _metrics(self, request):
        if not self.has_metrics:
            raise web.HTTPNotFound
        leaked = {name: 100 + 2 * (monotonic() - since) for name, since in list(self.leaking_since.items())}
        return web.json_response({"items": [pod_metrics(name, round(used, 2)) for name, used in (self.used_mib | leaked).items()]})

    def set_pod(self, name, used_mib=20, **status):
        self.used_mib[name] = used_mib
        self.leaking_since.pop(name, None)
        self.put("pods", name, **running_pod(name, **status))

    def leak(self, name):
        """The pod has been OOM-killed before. Its usage is at the limit, and never settles."""
        self.set_pod(name, oom_killed=True)
        self.leaking_since[name] = monotonic()


@pytest.fixture
def start(tmp_path):
    """Returns the cluster, the coordinator, and the agents of the pods `a` and `b`."""
    (tmp_path / "token").write_text("token")
    with ExitStack() as stack:

        def start(**recovery):
            cluster = stack.enter_context(Cluster())
            scaling = {"kubernetes": {"server": cluster.url, "token_file": str(tmp_path / "token")}}
            section = {**FAST, "scaling": scaling, "recovery": {"mode": "drain", "shift_delay": 0, **recovery}}
            head = stack.enter_context(CoordinatorProcess(section))
            agents = []
            for name in "ab":
                cluster.set_pod(name)
                config = {"agent": {"id": name}, "control": control(head) | {"service": ""}, "insights": {"interval": "50ms"}}
                environ = {"POD_NAME": name, "POD_NAMESPACE": "shop", "POD_PILOTFISH_CAPACITY": '{"cpu": 1}'}
                agents.append(stack.enter_context(AgentProcess(config, environ=environ)))
            return cluster, head, *agents

        yield start


def is_ready(agent):
    return agent.call("/readyz")[0] == 200


def test_a_pod_at_its_limit_is_out_of_service_until_its_application_restarts(start):
    cluster, head, failing, healthy = start()
    cluster.leak("a")
    recovery = reaches(head, "draining", "until the application restarts")
    assert (recovery["pod"], recovery["service"], recovery["signal"]) == ("a", "shop", "memory")
    assert healthy.get("/insights")["signals"]["memory"] == {"value": 20 * MIB, "limit": 100 * MIB}
    assert not is_ready(failing) and is_ready(healthy)
    cluster.set_pod("a", restarts=1)
    assert reaches(head, "done")["reason"] == ""
    wait_until(lambda: is_ready(failing), "the pod to return")
    assert audited(head) == ["draining", "done"]


def test_a_pod_full_of_page_cache_stays_in_service(start):
    cluster, head, full, _ = start()
    cluster.set_pod("a", 100)
    reaches(head, "blocked", "replicas have settled at 100%")
    assert audited(head) == [] and is_ready(full)


def test_an_oom_kill_is_remembered_without_its_pod_and_by_the_next_leader(start):
    cluster, head, _, _ = start()
    cluster.set_pod("b", ready=False)
    cluster.leak("a")
    reaches(head, "blocked", "unavailable_max")
    cluster.put("pods", "a", **running_pod("a"))
    assert ask(head, "POST", "/v1/leader/resign", {})[0] < 300
    cluster.set_pod("b")
    assert reaches(head, "draining")["pod"] == "a"


def test_a_false_alarm_ends_by_itself_and_does_not_repeat(start):
    cluster, head, failing, _ = start(timeout="2s")
    cluster.leak("a")
    reaches(head, "done", "the predicted failure did not come")
    reaches(head, "blocked", "proved false")
    assert is_ready(failing)


def test_a_pod_stays_while_the_other_fails_its_readiness_probe(start):
    cluster, head, failing, _ = start()
    cluster.set_pod("b", ready=False)
    cluster.leak("a")
    reaches(head, "blocked", "unavailable_max")
    assert not failing.event("retiring")


def test_a_drained_pod_returns_once_the_other_leaks_too(start):
    cluster, head, first, second = start()
    cluster.leak("a")
    reaches(head, "draining", "until the application restarts")
    cluster.leak("b")
    reaches(head, "done", "a remaining replica is short of memory")
    wait_until(lambda: is_ready(first), "the pod to return")
    assert not second.event("retiring")


def test_a_missing_metrics_server_is_named(start):
    cluster, _, agent, _ = start()
    cluster.has_metrics = False
    assert "metrics-server" in wait_until(lambda: agent.get("/insights")["problems"].get("pod"), "the problem")
    assert is_ready(agent)
