"""A group of three voters under clients of the state API, and the faults of its leader, links, disks and keys."""

import json
import time
from contextlib import contextmanager
from functools import partial
from itertools import count

import httpx

from tests.harness.cluster.mesh import KEY, OTHER_KEY
from tests.harness.command import pilotfish
from tests.harness.consensus.history import linearizable, miscounted
from tests.harness.consensus.partitioned_group import FaultableGroup
from tests.harness.consensus.state_client import StoreClient
from tests.harness.faults.cell import Deployment
from tests.harness.faults.http import default_sidecar, send
from tests.harness.faults.injection import Machines, dropping, paused, stuttering
from tests.harness.wait import wait_until
from tests.simulators.history.exactly_once import misapplied
from tests.simulators.history.models import Register
from tests.simulators.history.operation import Recorder

VOTERS = ("a", "b", "c")
LEADER = "a"


class Voters(Deployment):
    """`a` leads when the fault begins."""

    never_lead: tuple[str, ...] = ()

    def start(self):
        self.machines = Machines(self.folder, *VOTERS)
        self.group = FaultableGroup(*VOTERS, consensus={"timing": None, "learners": None}, cluster={"preset": None})
        self.group.own = {name: {"priority": 0} for name in self.never_lead}
        self.group.wrappers = self.machines.wrappers()
        self.enter_context(self.group)
        self.agents = self.group.agents
        self.group.wait_for_voters(*VOTERS)
        wait_until(self._make_leader, f"{LEADER} to lead", interval_s=0.5)
        self._recorder = Recorder(time.monotonic)
        self._numbers = count()
        self._http = self.enter_context(httpx.Client(trust_env=False, verify=False))

    def _make_leader(self):
        leader = self.group.leader()
        if leader != LEADER:
            self.command(leader, "consensus", "transfer", LEADER)
        return leader == LEADER

    def command(self, agent, *arguments):
        host, port = self.agents[agent].admin
        return pilotfish(*arguments, "--admin", f"{host}:{port}")

    def clients(self):
        return {name: partial(self._request, name) for name in VOTERS}

    def request_with_defaults(self, agent):
        host, port = self.group.places[agent]
        with default_sidecar(f"{host}:{port}") as sidecar:
            sidecar.kv.put("probe", "")

    def _request(self, agent, timeout_s):
        """Writes a key of its own, writes and reads a shared one, and increments a counter."""
        host, port = self.group.places[agent]
        recorder, number = self._recorder, str(next(self._numbers))

        def call(method, path, **body):
            return send(self._http, method, f"http://{host}:{port}/v1/{path}?timeout={timeout_s}s", timeout_s + 0.5, **body)

        for name, key in (("mark", f"marks/{number}"), ("write", "shared")):
            write = recorder.begin(number, name, key, number)
            call("PUT", f"kv/{key}", content=number)
            recorder.ok(write)
        read = recorder.begin(number, "read", "shared")
        recorder.ok(read, call("GET", "kv/shared").text)
        add = recorder.begin(number, "add", "counter", 1)
        recorder.ok(add, json.loads(call("POST", "counters/counter", json={"add": 1}).text)["value"])

    def verify(self):
        operations = self._recorder.operations
        marks = [one for one in operations if one.name == "mark"]
        acknowledged = [one.key for one in marks if one.known]
        unknown = [one.key for one in marks if not one.known]
        for place in self.group.places.values():
            client = StoreClient(place)
            assert not misapplied(client.keys("marks/"), acknowledged, unknown)
            assert not miscounted(operations, client.total("counter"))
            client.close()
        assert linearizable([one for one in operations if one.key == "shared"], Register())


class FixedLeader(Voters):
    """Only `a` can lead. Otherwise a stall could elect `c`, which everyone reaches, and so end a fault between `a` and `b`."""

    never_lead = ("b", "c")


def slow_leader(deployment):
    return stuttering(deployment.agents[LEADER].pid)


def hung_leader(deployment):
    return paused(deployment.agents[LEADER].pid)


def hung_majority(deployment):
    return paused(deployment.agents["a"].pid, deployment.agents["b"].pid)


def leader_cut_from_one(deployment):
    return deployment.machines.separated(deployment.group.hosts, LEADER, "b")


def leader_cut_from_all(deployment):
    hosts, machines = deployment.group.hosts, deployment.machines
    pairs = [(source, target) for source in VOTERS for target in VOTERS if source != target and LEADER in (source, target)]
    return dropping(*(machines.packets(source, hosts[target]) for source, target in pairs))


@contextmanager
def empty_leader(deployment):
    deployment.group.kill(LEADER)
    deployment.group.wipe(LEADER)
    deployment.group.start(LEADER)
    yield


@contextmanager
def key_rotated(deployment):
    rotate_key(deployment.folder, deployment.agents["b"])
    yield


def rotate_key(folder, *agents):
    """Takes one agent of each cluster. The old key is in their configuration, so its removal needs `--force`."""
    (folder / "old").write_text(KEY)
    (folder / "new").write_text(OTHER_KEY)
    for action, file, *flags in (("install", "new"), ("use", "new"), ("remove", "old", "--force")):
        for agent in agents:
            host, port = agent.admin
            done = pilotfish("cluster", "keys", action, str(folder / file), *flags, "--admin", f"{host}:{port}")
            assert done.returncode == 0, done.stderr


def slow_leader_log(deployment):
    return deployment.machines.slow_disk(LEADER)


def hung_leader_log(deployment):
    return deployment.machines.hung_disk(LEADER)
