"""Exclusive shards, which need the coordinator's leases, and the faults of its three replicas."""

from collections import Counter
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import ClassVar

import httpx

from tests.harness.cluster.mesh import KEY
from tests.harness.coordinator.processes import Coordinators
from tests.harness.coordinator.shards import ShardFleet, overlaps
from tests.harness.faults.cell import KEYS, Deployment
from tests.harness.faults.consensus import rotate_key
from tests.harness.faults.http import send
from tests.harness.faults.injection import Machines, dropping, open_flows, paused, stuttering
from tests.harness.wait import wait_until

REPLICAS = ("c1", "c2", "c3")
OWNERS = ("a", "b")
API_PORT = 15040
STREAM_PORT = 15041


class FixedCoordinators(Coordinators):
    """Replicas keep their addresses when they restart."""

    def start_with(self, name, own):
        host = self.hosts[name]
        stream = {**self.coordinator["agents"], "bind": f"{host}:{STREAM_PORT}"}
        return super().start_with(name, {**own, "coordinator": {**self.coordinator, "listen": f"{host}:{API_PORT}", "agents": stream}})


class Shards(Deployment):
    """Every agent has a client, which goes round the carts. It stays with a cart until that works."""

    security: ClassVar = {"plaintext": True}
    sections: ClassVar = {}

    def start(self):
        self.machines = Machines(self.folder, *OWNERS)
        section = {"agents": {"security": self.security}}
        replicas = FixedCoordinators(*REPLICAS, section=section, consensus={"timing": None}, cluster={"preset": None})
        self.replicas = self.enter_context(replicas)
        self.replicas.leader_name()
        self.fleet = self.enter_context(ShardFleet(list(self.replicas.agents.values()), "exclusive"))
        self.fleet.wrappers = self.machines.wrappers()
        self.fleet.sections = self.sections
        self.fleet.start("front", *OWNERS, interval="5s", security=self.security)
        self.fleet.settled(*OWNERS)
        self.agents = self.fleet.agents
        self._numbers = count()
        self._acknowledged = []
        self._carts = [self._cart_of(OWNERS[number % len(OWNERS)]) for number in range(KEYS)]

    def _cart_of(self, owner):
        """Clients must use carts of every owner, or a fault of one owner may miss them."""
        return next(cart for cart in self._numbers if self.fleet.get("front", f"/carts/{cart}")["name"] == owner)

    @property
    def leader(self):
        return self.replicas.agents[self.replicas.leader_name()]

    def clients(self):
        self._served = Counter()
        http = self.enter_context(httpx.Client(trust_env=False, verify=False))
        return {name: partial(self._request, http, name) for name in self.agents}

    def _request(self, http, agent, timeout_s):
        path = f"/carts/{self._carts[self._served[agent] % KEYS]}?order={next(self._numbers)}"
        send(http, "POST", self.agents[agent].url + path, timeout_s, content="one more")
        self._acknowledged.append(path)
        self._served[agent] += 1

    def verify(self):
        owners = self.fleet.owners.values()
        assert not overlaps(owners)
        received = Counter(path for owner in owners for path, *_ in owner.answered())
        assert set(self._acknowledged) <= received.keys(), "an acknowledged order was lost"
        assert set(received.values()) == {1}, "an order arrived twice"


class ShardsWithKeys(Shards):
    """Agents authenticate to the coordinator with the cluster's keys. Each is alone in its gossip cluster."""

    security: ClassVar = {}
    sections: ClassVar = {"cluster": {"bind": "127.0.0.1:0", "keys": [KEY]}}


@contextmanager
def key_rotated(deployment):
    rotate_key(deployment.folder, deployment.leader, *deployment.agents.values())
    yield


def slow_leader(deployment):
    return stuttering(deployment.leader.pid)


def hung_leader(deployment):
    return paused(deployment.leader.pid)


def hung_for_all(deployment):
    return paused(*(replica.pid for replica in deployment.replicas.agents.values()))


def cut_from_one_owner(deployment):
    """Both directions, so that no new map reaches the owner."""
    outgoing = [deployment.machines.packets("a", host) for host in deployment.replicas.hosts.values()]
    return dropping(*outgoing, *_coordinator_flow(deployment.agents["a"]))


def flows_dropped(deployment):
    """New connections work."""
    return dropping(*(flow for agent in deployment.agents.values() for flow in _coordinator_flow(agent)))


def _coordinator_flow(agent):
    return open_flows(agent.pid, lambda peer: peer.port == STREAM_PORT)


@contextmanager
def empty(deployment):
    """Every replica loses its disk. The repair is that they start again, and the operator applies the policy."""
    replicas, fleet = deployment.replicas, deployment.fleet
    for name in REPLICAS:
        replicas.agents[name].kill()
        replicas.wipe(name)
    yield
    for name in REPLICAS:
        replicas.start(name)
    wait_until(lambda: fleet.says("PUT", "policy", fleet.policy), "the policy to be accepted", interval_s=0.1)
