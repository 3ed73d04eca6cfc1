"""Coordinator storage backends for tests. `store()` returns one replica's client."""

import itertools

import pytest

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.etcd import EtcdStore
from agent.fleet.coordinator.store.group import GroupStore
from agent.fleet.coordinator.store.interfaces import Store
from agent.fleet.coordinator.store.memory import MemoryStore
from tests.harness.consensus.group import Group as Agents
from tests.harness.coordinator.etcd import BINARY, MISSING, Etcd
from tests.harness.state.sidecar import StateThread


class Backend:
    """A context manager. `fresh` begins with an empty store."""

    name = ""
    place = ""
    """host:port, where it is a server."""

    def __enter__(self) -> Backend:
        return self

    def __exit__(self, *_: object) -> None:
        """Stop it."""

    def fresh(self) -> None:
        raise NotImplementedError

    def store(self, place: str = "") -> Store:
        """A replica's store client, optionally connected through another address."""
        raise NotImplementedError

    def words(self, ttl_s: float) -> tuple[str, ...]:
        """This backend's arguments for `tests.harness.coordinator.candidate`."""
        raise NotImplementedError


class Memory(Backend):
    name = "memory"

    def fresh(self) -> None:
        self._store = MemoryStore()

    def store(self, place: str = "") -> Store:
        return self._store


class Group(Backend):
    """The replicated state as one agent has it, without consensus behind it."""

    name = "group"

    def __init__(self) -> None:
        self._state = StateThread()
        self.place = self._state.address
        self._prefixes = (f"test-{number}/" for number in itertools.count())

    def __exit__(self, *_: object) -> None:
        self._state.__exit__()

    def fresh(self) -> None:
        self._prefix = next(self._prefixes)

    def store(self, place: str = "") -> Store:
        return GroupStore((place or self.place,), self._prefix, 5.0)

    def stores(self, *places: str) -> GroupStore:
        """A store with several agents to fail over between."""
        return GroupStore(places, self._prefix, 3.0)

    def words(self, ttl_s: float) -> tuple[str, ...]:
        return ("group", self._prefix, str(ttl_s), self.place)


class Consensus(Backend):
    """The replicated state of a real agent in a single-member group."""

    name = "consensus"

    def __init__(self) -> None:
        self._group = Agents("a", consensus={"voters": 1})
        self._prefixes = (f"test-{number}/" for number in itertools.count())

    def __enter__(self) -> Backend:
        self._group.__enter__()
        self._group.leader("a")
        agent = self._group.agents["a"]
        self.place = agent.addresses["api"][0]
        return self

    def __exit__(self, *_: object) -> None:
        self._group.__exit__(None, None, None)

    def fresh(self) -> None:
        self._prefix = next(self._prefixes)

    def store(self, place: str = "") -> Store:
        return GroupStore((place or self.place,), self._prefix, 5.0)


class RealEtcd(Backend):
    name = "etcd"

    def __init__(self) -> None:
        if BINARY is None:
            pytest.skip(MISSING)
        self._etcd = Etcd()
        self.place = self._etcd.urls[0].removeprefix("http://")
        self._prefixes = (f"test-{number}/" for number in itertools.count())

    def __enter__(self) -> Backend:
        self._etcd.__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._etcd.__exit__()

    def fresh(self) -> None:
        self._prefix = next(self._prefixes)

    def store(self, place: str = "") -> Store:
        return EtcdStore(CoordinatorStore(kind="etcd", endpoints=(f"http://{place or self.place}",), prefix=self._prefix))

    def words(self, ttl_s: float) -> tuple[str, ...]:
        return ("etcd", self._prefix, str(ttl_s), f"http://{self.place}")


BACKENDS: tuple[type[Backend], ...] = (Memory, Consensus, RealEtcd)
