"""A sharded Deployment's life in a seeded order, on real agents and coordinators, under POSTs, event streams, WebSockets and gRPC."""

from concurrent.futures import ThreadPoolExecutor
from itertools import count
from random import Random

import grpc
import pytest

from agent.core.placement.slots import slot_of
from tests.harness.coordinator.chat_pods import SHARDS, ChatFleet, EventStream
from tests.harness.coordinator.chat_users import Endpoints, Users, caller_at
from tests.harness.coordinator.other_services.gateways import GatewayEvents
from tests.harness.coordinator.other_services.incidents import IncidentEvents
from tests.harness.coordinator.other_services.rollouts import RolloutEvents
from tests.harness.coordinator.other_services.scaling import DEPLOYMENTS, ScalingEvents
from tests.harness.coordinator.processes import RestartableGroup, VolatileCoordinator
from tests.harness.coordinator.room_work import overlaps
from tests.harness.kubernetes.scale_api import TOKEN, KubeScale
from tests.harness.net import host_certificate
from tests.harness.proxy.grpc_server import GrpcServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
CANARY_SHARDS = {**SHARDS, "set": "chat-2"}
REPLICAS = 3
REPLICAS_MAX = REPLICAS + 2
"""One scale-up, and the surge of a rolling update."""
WORK_TARGET = 0.5
QUARANTINE_CRASHES = 3
"""The default."""
OTHER_SERVICES = (ScalingEvents, RolloutEvents, GatewayEvents, IncidentEvents)


class Deployment:
    """Plays Kubernetes and the operator. Each event returns a test for the failures that it excuses, or None."""

    EVENTS = (
        "rolling_update",
        "stops_cut_a_slow_request",
        "scale_up",
        "scale_down",
        "crash",
        "coordinator_restart",
        "sharded_canary",
        "good_canary",
        "failing_canary",
        "busy_pod_in_staging",
    )

    def __init__(self, heads, fleet, canary, random):
        self._heads, self._fleet, self._canary, self._random = heads, fleet, canary, random
        self._numbers = count()
        self.running = Endpoints()
        self._set_scaling_policy("chat")

    def _set_scaling_policy(self, name):
        self._scaling = f"/v1/scaling/{name}"
        policy = {"min_replicas": 2, "max_replicas": 40, "metrics": [{"metric": "work", "value": WORK_TARGET}]}
        self._fleet.call("PUT", self._scaling, {**policy, "forecast": {"enabled": False}})

    def check_scaling(self):
        history = self._fleet.call("GET", self._scaling)["history"]
        assert all(one["replicas"] <= REPLICAS_MAX for one in history), history

    def start_pod(self):
        """It works hard before it listens."""
        pod = self._fleet.add(f"chat-{next(self._numbers)}", listens=False)
        pod.post("/load", {"metrics": {"work": 100 * WORK_TARGET}, "ttl": "1h"})
        if self.running:
            self._wait_for_a_decision_that_has_seen(pod)
            assert pod.name not in {owner for one in self._fleet.status()["slices"] for owner in one["owners"]}
        pod.post("/load", {"metrics": {"work": WORK_TARGET / 2}, "ttl": "1h"})
        pod.application.listen()
        self.running.append(pod)
        self._wait_for_owners()

    def _wait_for_a_decision_that_has_seen(self, pod):
        def work():
            return self._fleet.call("GET", f"/v1/agents/{pod.name}")["sections"].get("replica", {}).get("metrics", {}).get("work")

        wait_until(work, "the pod's load", interval_s=0.1)
        before = self._fleet.call("GET", self._scaling)["at"]
        wait_until(lambda: self._fleet.call("GET", self._scaling)["at"] > before, "a scaling decision", interval_s=0.1)

    def _wait_for_owners(self):
        self._fleet.wait_for_owners(*(pod.name for pod in self.running))

    def _delete(self, pod):
        """In the kubelet's order: preStop, the application, and last the sidecar."""
        self.running.remove(pod)
        room = self._unused_room_of(pod)
        reply = EventStream(self._fleet, room)
        pod.pre_stop()
        self._wait_until_it_keeps_only(pod, room)
        pod.application.end_streams()
        assert reply.last() == "end"
        self._wait_for_owners()
        self._stop(pod, unfinished=0)

    def _stop(self, pod, unfinished):
        version = self._fleet.status()["version"]
        for agent in (pod, self._fleet.caller):
            wait_until(lambda agent=agent: agent.metric("pilotfish_shards_map_version", set="chat") >= version, "the map")
        wait_until(lambda: not self.running.is_in_use(pod), "the browsers to finish")
        wait_until(lambda: pod.metric("pilotfish_requests_in_flight", service="application") == unfinished, "the application to finish")
        pod.application.exit()
        wait_until(lambda: not next(one["up"] for one in self._fleet.status()["members"] if one["id"] == pod.name), "it to be seen down")
        assert pod.stop() == 0

    def _unused_room_of(self, pod):
        return next(room for number in range(1000) if self._fleet.post(room := f"unused-{number}") == pod.name)

    def _wait_until_it_keeps_only(self, pod, room):
        def kept():
            return {slot for one in self._fleet.status()["slices"] if pod.name in one["owners"] for slot in range(one["start"], one["end"])}

        wait_until(lambda: kept() <= {slot_of(room.encode())}, "all slots to move but that of the open reply", interval_s=0.1)

    def rolling_update(self):
        for old in list(self.running):
            self.start_pod()
            self._delete(old)

    def stops_cut_a_slow_request(self):
        """One room's request outlasts the grace period of as many pods as would quarantine it if they had crashed."""
        for _ in range(QUARANTINE_CRASHES):
            self.start_pod()
            self._delete_the_owner_of("slow-room")
        assert self._fleet.post("slow-room") in {pod.name for pod in self.running}

    def _delete_the_owner_of(self, room):
        pod = self._fleet.pods[self._fleet.owner(room)]
        self.running.remove(pod)
        with ThreadPoolExecutor(1) as pool:
            request = pool.submit(self._fleet.http.post, f"/rooms/{room}/hang")
            wait_until(lambda: pod.application.hanging, "the request to arrive")
            pod.pre_stop()
            self._wait_until_it_keeps_only(pod, room)
            self._stop(pod, unfinished=1)
            assert request.result().status_code == 502
        self._wait_for_owners()

    def scale_up(self):
        self.start_pod()

    def scale_down(self):
        self._delete(self._random.choice(self.running))

    def busy_pod_in_staging(self):
        pod = self._fleet.add("staging", namespace="test")
        pod.post("/load", {"metrics": {"work": 100 * WORK_TARGET}, "ttl": "1h"})
        self._wait_for_a_decision_that_has_seen(pod)
        assert pod.name not in {owner for one in self._fleet.status()["slices"] for owner in (*one["owners"], *one["to"])}

    def crash(self):
        """Only what the application had received may fail, and what a browser sends straight to its pod."""
        pod = self._random.choice(self.running)
        room = self._unused_room_of(pod)
        pod.application.exit()
        assert 503 not in [self._fleet.post(room) for _ in range(3)]
        self._fleet.wait_for_owners(*(other.name for other in self.running if other is not pod))
        pod.application.listen()
        self._wait_for_owners()
        return lambda caller, kind, detail: kind != "gRPC" and (detail != 503 or caller == caller_at("browser", pod.ingress))

    def leader_change(self):
        leader = self._heads.leader_name()
        self._heads.agents[leader].kill()
        self._heads.leader_name()
        for agent in (self._fleet.caller, *self.running):
            wait_until(lambda agent=agent: agent.get("/status")["control"]["coordinator"] != leader, "the next leader")

    def coordinator_restart(self):
        is_excused = self._restart_coordinators()
        self._wait_for_owners()
        return is_excused

    def _restart_coordinators(self):
        """The memory store loses its policies, and the operator sets only that for scaling again.

        It also loses the map, so exclusive owners cut what they have in flight before they get new slices.
        """
        mode = self._fleet.policy["mode"]
        self.check_scaling()
        self._heads.restart()
        has_lost_state = isinstance(self._heads, VolatileCoordinator)
        if has_lost_state:
            self._set_scaling_policy("chat.shop")  # staging may have a chat by now
        wait_until(lambda: any(one["owners"] for one in self._fleet.status()["slices"]), "a map", interval_s=0.1)
        assert self._fleet.status()["mode"] == mode
        if mode == "exclusive" and has_lost_state:
            return lambda _caller, kind, _detail: kind != "gRPC"
        return None

    def sharded_canary(self):
        """The coordinators restart while it has half of the rooms. Then it is rolled back."""
        canary = self._fleet.add("canary", shards=CANARY_SHARDS, service="chat-2")
        plan = {"to": "chat-2", "steps": [0.5, 1], "window": "500ms", "step_for": "1h", "slow": "1m"}
        wait_until(lambda: self._fleet.caller.metric("pilotfish_shards_map_version", set="chat-2"), "the new version's map")
        self._fleet.call("PUT", "/v1/rollouts/chat", plan)
        wait_until(lambda: canary.application.works, "the canary to reply")
        is_excused = self._restart_coordinators()
        rollout = self._fleet.call("GET", "/v1/rollouts/chat")
        assert (rollout["phase"], rollout["share"]) == ("running", 0.5)
        replies = len(canary.application.works)
        wait_until(lambda: len(canary.application.works) > replies + 2, "the canary to go on")
        self._fleet.call("POST", "/v1/rollouts/chat/back")
        self._wait_for_owners()
        return is_excused

    def good_canary(self):
        self._canary.failure = None
        assert self._roll_out("1s") == "done"
        self._fleet.call("POST", "/v1/rollouts/lore/end")
        self._wait_for_the_split()

    def failing_canary(self):
        self._canary.failure = grpc.StatusCode.INTERNAL
        assert self._roll_out("1h") == "back"
        self._wait_for_the_split()
        return lambda _caller, kind, _detail: kind == "gRPC"

    def _roll_out(self, step_for):
        plan = {"to": "lore-2", "steps": [0.5, 1], "window": "500ms", "step_for": step_for, "requests_min": 10, "slow": "1m"}
        self._fleet.call("PUT", "/v1/rollouts/lore", plan)

        def end():
            phase = self._fleet.call("GET", "/v1/rollouts/lore")["phase"]
            return phase != "running" and phase

        return wait_until(end, "the rollout to end", interval_s=0.1)

    def _wait_for_the_split(self):
        wait_until(lambda: not self._fleet.call("GET", "/v1/rollouts/lore")["missing"], "the caller to have the split")


@pytest.fixture
def kube(tmp_path):
    with KubeScale(dict.fromkeys(DEPLOYMENTS, 1), host_certificate.write(tmp_path, "kubernetes")) as api:
        (tmp_path / "token").write_text(TOKEN)
        yield api


@pytest.mark.timeout(1500)
@pytest.mark.parametrize(("seed", "mode", "has_group"), [(0, "exclusive", True), (3, "slices", False)])
def test_users_notice_only_crashes_and_failing_canaries(seed, mode, has_group, kube, tmp_path):
    random = Random(seed)
    api = {"server": kube.url, "token_file": f"{tmp_path}/token", "authorities": f"{tmp_path}/kubernetes.pem"}
    section = {
        "agents": {"heartbeat": "2s"},  # a stall of a few seconds ends no lease
        "scaling": {"interval": "1s", "kubernetes": api},
        "insights": {"interval": "2s"},
    }
    coordinators = RestartableGroup("a", "b", "c", section=section) if has_group else VolatileCoordinator(section)
    with coordinators as heads, GrpcServer("old") as old, GrpcServer("new") as new:
        services = {
            "lore": {"hosts": ["lore"], "endpoints": [old.address]},
            "lore-2": {"endpoints": [new.address]},
            "chat-2": {"shards": CANARY_SHARDS},
        }
        with ChatFleet(heads.agents.values(), services, mode=mode, hold="50s") as fleet:
            deployment = Deployment(heads, fleet, new, random)
            for _ in range(REPLICAS):
                deployment.start_pod()
            others = {event: kind(heads, fleet, kube, tmp_path) for kind in OTHER_SERVICES for event in kind.EVENTS}
            events = [*deployment.EVENTS, *others, *(["leader_change"] if has_group else [])]
            random.shuffle(events)
            with Users(fleet, deployment.running, seed) as users:
                for event in events:
                    users.finish_a_round()
                    outcome = others[event].run(event) if event in others else getattr(deployment, event)()
                    is_excused = outcome or (lambda *_: False)
                    users.finish_a_round()
                    assert [failure for failure in users.failures if not is_excused(*failure)] == [], (event, events)
                    users.failures.clear()
                    wait_until(users.are_at_the_owners, f"every user to reach the owners after {event}")
                    assert fleet.status()["pinned"] == 0, (event, events)
                    works = [work for pod in fleet.pods.values() for work in pod.application.works]
                    assert mode != "exclusive" or list(overlaps(works)) == [], (event, events)
            assert users.failures == []
            deployment.check_scaling()
