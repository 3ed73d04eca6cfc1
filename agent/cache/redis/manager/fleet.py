"""Queries a cluster's nodes concurrently, and records which are unreachable."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

from agent.cache.redis.cluster.topology import NodesError, Topology, View, parse
from agent.cache.redis.manager.node import ConnectionOptions, Node, NodeError, ReplyError


class Unreachable(Exception):
    """No seed responded, or none is a cluster node."""


class Fleet:
    """Connections by node ID. `errors` holds each member's failure in the last refresh."""

    def __init__(self, seeds: Sequence[str], access: ConnectionOptions) -> None:
        """One reachable address in `seeds` is enough to discover all nodes."""
        self.access = access
        self.topology = Topology({})
        self.errors: dict[str, str] = {}
        self._seeds = list(seeds)
        self._nodes: dict[str, Node] = {}

    async def refresh(self) -> Topology:
        """Query every known member. Raises Unreachable if none responds."""
        views, errors = await self._known()
        if not views:
            views = await self._from_seeds()
        while True:
            new = {member.id: member.address for view in views.values() for member in view.members if member.placed and member.host}
            asked = {id_: address for id_, address in sorted(new.items()) if id_ not in views and id_ not in errors}
            if not asked:
                break
            for id_, answer in zip(asked, await _all(self._view(address) for address in asked.values()), strict=True):
                if isinstance(answer, View) and answer.myself == id_:
                    views[id_] = answer
                else:
                    errors[id_] = f"a different node is at this address: {answer.myself}" if isinstance(answer, View) else str(answer)
        now = Topology(views)
        self.topology = Topology(views, now.heirs_since(self.topology))
        self.errors = {id_: errors.get(id_, "not asked") for id_ in self.topology.members if id_ not in views}
        return self.topology

    async def _known(self) -> tuple[dict[str, View], dict[str, str]]:
        views: dict[str, View] = {}
        errors: dict[str, str] = {}
        known = [member for member in self.topology.members.values() if member.id in self.topology.views]
        for member, answer in zip(known, await _all(self._view(member.address) for member in known), strict=True):
            if isinstance(answer, View) and answer.myself == member.id:
                views[member.id] = answer
            elif not isinstance(answer, View):
                errors[member.id] = str(answer)
        return views, errors

    async def _from_seeds(self) -> dict[str, View]:
        found = await _all(self._view(seed) for seed in self._seeds)
        views = {answer.myself: answer for answer in found if isinstance(answer, View)}
        if not views:
            raise Unreachable("; ".join(str(answer) for answer in found) or "no nodes were specified")
        return views

    async def _view(self, address: str) -> View | Exception:
        try:
            node = self._at(address)
            return parse(await node.text("CLUSTER", "NODES"), node.host)
        except (NodeError, ReplyError, NodesError, ValueError) as error:
            return error

    def _at(self, address: str) -> Node:
        if address not in self._nodes:
            self._nodes[address] = Node(address, self.access)
        return self._nodes[address]

    def node(self, id_: str) -> Node:
        """The connection to a member. Raises KeyError if it is unknown."""
        return self._at(self.topology.members[id_].address)

    async def each[T](self, ids: Iterable[str], ask: Callable[[str, Node], Awaitable[T]]) -> dict[str, T | NodeError | ReplyError]:
        """Query the nodes concurrently, and return each one's result or error."""
        chosen = list(ids)

        async def one(id_: str) -> T | NodeError | ReplyError:
            try:
                return await ask(id_, self.node(id_))
            except (NodeError, ReplyError) as error:
                return error

        return dict(zip(chosen, await _all(one(id_) for id_ in chosen), strict=True))

    async def counts(self, slots: Sequence[int]) -> dict[int, dict[str, int]]:
        """The slots' key counts on each reachable primary, regardless of ownership."""

        async def ask(_: str, node: Node) -> list[Any]:
            return await node.ask_many([("CLUSTER", "COUNTKEYSINSLOT", slot) for slot in slots])

        found: dict[int, dict[str, int]] = {slot: {} for slot in slots}
        for id_, answers in (await self.each((member.id for member in self.topology.serving()), ask)).items():
            if isinstance(answers, list):
                for slot, keys in zip(slots, answers, strict=True):
                    if isinstance(keys, int):
                        found[slot][id_] = keys
        return found

    async def close(self) -> None:
        """Close all connections."""
        await _all(node.close() for node in self._nodes.values())


async def _all[T](asked: Iterable[Awaitable[T]]) -> list[T]:
    return list(await asyncio.gather(*asked))
