"""A sharded Deployment's life in a seeded order, on real agents and coordinators, under POSTs, event streams, WebSockets and gRPC."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from random import Random

import grpc
import httpx
import pytest
from websockets.exceptions import WebSocketException

from agent.core.placement.slots import slot_of
from tests.harness.budget import sampled_seeds
from tests.harness.coordinator.chat_pods import ChatFleet, EventStream, exchange
from tests.harness.coordinator.other_services import MODEL, NPC, OtherServices
from tests.harness.coordinator.processes import Coordinators
from tests.harness.kubernetes.scale_api import TOKEN, KubeScale
from tests.harness.net import host_certificate
from tests.harness.proxy.grpc_server import GrpcServer, call, channel
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
ROOMS = [f"room-{number}" for number in range(60)]
SOCKET_ROOMS = ROOMS[:8]
REPLICAS = 3
REPLICAS_MAX = REPLICAS + 2
"""One scale-up, and the surge of a rolling update."""
WORK_TARGET = 0.5
QUARANTINE_CRASHES = 3
"""The default."""


class Users(ExitStack):
    """`failures` has what went wrong for a user, and `answered_by` the pod that last answered each room's WebSocket."""

    def __init__(self, fleet, seed):
        super().__init__()
        self._fleet, self._random = fleet, Random(seed)
        self._over = threading.Event()
        self._sockets = {}
        self._stub = self.enter_context(channel(fleet.caller.url.removeprefix("http://"), "lore"))
        self.failures, self.answered_by = [], {}
        self.rounds = dict.fromkeys((self._post, self._reply, self._chat, self._grpc), 0)
        for action in self.rounds:
            thread = threading.Thread(target=self._repeat, args=(action,), daemon=True)
            self.callback(thread.join, 60)
            thread.start()
        self.callback(self._over.set)

    def _repeat(self, action):
        while not self._over.wait(0.02):
            try:
                action()
            except (OSError, httpx.HTTPError, WebSocketException) as error:
                self.failures.append((action.__name__, repr(error)))
            self.rounds[action] += 1

    def finish_a_round(self):
        before = dict(self.rounds)
        wait_until(lambda: all(self.rounds[action] > done + 1 for action, done in before.items()), "every user to go on")

    def _post(self):
        if isinstance(answer := self._fleet.post(self._random.choice(ROOMS)), int):
            self.failures.append(("POST", answer))

    def _reply(self):
        reply = self._fleet.http.post(f"/rooms/{self._random.choice(ROOMS)}/events?events=10")
        if not reply.text.endswith("data: end\n\n"):
            self.failures.append(("reply", reply.status_code))

    def _chat(self):
        for room in SOCKET_ROOMS:
            if room not in self._sockets:
                self._sockets[room] = self._fleet.socket(room)
            answer = self.answered_by[room] = exchange(self._sockets[room])
            if isinstance(answer, int):
                del self._sockets[room]
                self.failures += [("WebSocket", answer)] if answer != 1012 else []
            self._over.wait(0.05)

    def _grpc(self):
        if (answer := call(self._stub, "Name")) not in (b"old", b"new"):
            self.failures.append(("gRPC", answer))


class Deployment:
    """Plays Kubernetes and the operator. Each event returns a test for the failures that it excuses, or None."""

    EVENTS = (
        "rolling_update",
        "stops_cut_a_slow_request",
        "scale_up",
        "scale_down",
        "crash",
        "leader_change",
        "good_canary",
        "failing_canary",
        "busy_pod_in_staging",
    )

    def __init__(self, heads, fleet, canary, random):
        self._heads, self._fleet, self._canary, self._random = heads, fleet, canary, random
        self._numbers = count()
        self.running = []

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
        before = self._fleet.call("GET", "/v1/scaling/chat")["at"]
        wait_until(lambda: self._fleet.call("GET", "/v1/scaling/chat")["at"] > before, "a scaling decision", interval_s=0.1)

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
        """Only what the application had received may fail."""
        pod = self._random.choice(self.running)
        room = self._unused_room_of(pod)
        pod.application.exit()
        assert 503 not in [self._fleet.post(room) for _ in range(3)]
        self._fleet.wait_for_owners(*(other.name for other in self.running if other is not pod))
        pod.application.listen()
        self._wait_for_owners()
        return lambda kind, detail: kind != "gRPC" and detail != 503

    def leader_change(self):
        leader = self._heads.leader_name()
        self._heads.agents[leader].kill()
        self._heads.leader_name()
        for agent in (self._fleet.caller, *self.running):
            wait_until(lambda agent=agent: agent.get("/status")["control"]["coordinator"] != leader, "the next leader")

    def good_canary(self):
        self._canary.failure = None
        assert self._roll_out("1s") == "done"
        self._fleet.call("POST", "/v1/rollouts/lore/end")
        self._wait_for_the_split()

    def failing_canary(self):
        self._canary.failure = grpc.StatusCode.INTERNAL
        assert self._roll_out("1h") == "back"
        self._wait_for_the_split()
        return lambda kind, _: kind == "gRPC"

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
    with KubeScale({MODEL: 1, NPC: 1}, host_certificate.write(tmp_path, "kubernetes")) as api:
        (tmp_path / "token").write_text(TOKEN)
        yield api


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", sampled_seeds(range(4)))
def test_users_notice_only_crashes_and_failing_canaries(seed, kube, tmp_path):
    random = Random(seed)
    api = {"server": kube.url, "token_file": f"{tmp_path}/token", "authorities": f"{tmp_path}/kubernetes.pem"}
    section = {
        "agents": {"heartbeat": "2s"},  # a stall of a few seconds ends no lease
        "scaling": {"interval": "1s", "kubernetes": api},
        "insights": {"interval": "2s"},
    }
    with Coordinators("a", "b", "c", section=section) as heads, GrpcServer("old") as old, GrpcServer("new") as new:
        services = {"lore": {"hosts": ["lore"], "endpoints": [old.address]}, "lore-2": {"endpoints": [new.address]}}
        mode = ("exclusive", "slices")[seed % 2]
        with ChatFleet(list(heads.agents.values()), services, mode=mode, hold="50s") as fleet:
            policy = {"min_replicas": 2, "max_replicas": 40, "metrics": [{"metric": "work", "value": WORK_TARGET}]}
            fleet.call("PUT", "/v1/scaling/chat", {**policy, "forecast": {"enabled": False}})
            deployment = Deployment(heads, fleet, new, random)
            for _ in range(REPLICAS):
                deployment.start_pod()
            others = OtherServices(heads, fleet, kube, tmp_path)
            events = [*deployment.EVENTS, *others.EVENTS]
            random.shuffle(events)
            with Users(fleet, seed) as users:
                for event in events:
                    users.finish_a_round()
                    outcome = others.run(event) if event in others.EVENTS else getattr(deployment, event)()
                    is_excused = outcome or (lambda *_: False)
                    users.finish_a_round()
                    wait_until(lambda: all(users.answered_by[room] == fleet.owner(room) for room in SOCKET_ROOMS), "sockets at the owners")
                    assert [failure for failure in users.failures if not is_excused(*failure)] == [], (event, events)
                    users.failures.clear()
                    assert fleet.status()["pinned"] == 0, (event, events)
            assert all(one["replicas"] <= REPLICAS_MAX for one in fleet.call("GET", "/v1/scaling/chat")["history"])
