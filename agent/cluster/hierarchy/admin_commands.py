"""Admin commands that add or remove regions or transfer global leadership, accepted by any agent and executed by the leader."""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from agent.cluster.hierarchy.bootstrap import member_of
from agent.cluster.hierarchy.group_state import GlobalState
from agent.cluster.hierarchy.messages import HOPS_MAX, AdminRequest, AdminResponse
from agent.cluster.hierarchy.messaging import GlobalMessenger
from agent.cluster.hierarchy.recovery import ALONE, RegionCommandError, regroup
from agent.cluster.hierarchy.region_replica import RegionReplica
from agent.core.replica.log import Members, Peer

WAIT_S: Final = 10.0
LEADER_S: Final = 10.0
"""For so long a leading region is waited for,"""
AGAIN_S: Final = 0.25
"""and looked for so often."""
RELAYS_MAX: Final = 256
NO_LEADER: Final = "no region leads the global group, or it cannot be reached: see `pilotfish consensus regions`"
CHANGED: Final = "the leading region has just changed; try again"

Answer = Callable[[str], None]
"""Hears "" or what is wrong."""


class RegionCommands:
    """Of one agent."""

    Error = RegionCommandError

    def __init__(self, shared: GlobalState, words: GlobalMessenger) -> None:
        self._words = words
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, Answer] = {}
        self._last = 0

    async def give(self, what: str, region: str) -> None:
        """Have it done: `add`, `remove` or `transfer` by who leads; `recover` or `join` by this region. Raises OrderError,
        TimeoutError."""
        if what in ALONE:
            async with asyncio.timeout(WAIT_S):
                await regroup(self._shared, what)
            return
        end_at = self._loop.time() + LEADER_S
        problem = await self._give(what, region)
        while problem in (NO_LEADER, CHANGED) and self._loop.time() < end_at:
            await asyncio.sleep(AGAIN_S)
            problem = await self._give(what, region)
        if problem:
            raise RegionCommandError(problem)

    async def _give(self, what: str, region: str) -> str:
        future: asyncio.Future[str] = self._loop.create_future()

        def told(problem: str) -> None:
            if not future.done():
                future.set_result(problem)

        ticket = self._pass_on(AdminRequest(1, 0, what, region), told)
        try:
            async with asyncio.timeout(WAIT_S):
                return await future
        finally:
            self._waiting.pop(ticket, None)

    def _pass_on(self, order: AdminRequest, answer: Answer) -> int:
        """Obey, or hand it to the next on the way; the ticket of what is waited for."""
        replica = self._shared.replica
        if replica is not None and replica.leads:
            self._obey(replica, order, answer)
            return 0
        to = self._words.leader_name()
        if len(self._waiting) >= RELAYS_MAX:
            del self._waiting[next(iter(self._waiting))]
        self._last += 1
        self._waiting[self._last] = answer
        if order.hops > HOPS_MAX or not to or not self._words.send(to, AdminRequest(order.hops, self._last, order.what, order.region)):
            del self._waiting[self._last]
            answer(NO_LEADER)
        return self._last

    def take(self, source: str, message: AdminRequest | AdminResponse) -> None:
        """Another agent hands one on, or tells what came of it."""
        if isinstance(message, AdminResponse):
            answer = self._waiting.pop(message.ticket, None)
            if answer is not None:
                answer(message.problem)
            return
        ticket = message.ticket
        told: Answer = lambda problem: self._tell(source, ticket, problem)  # noqa: E731
        if message.hops >= HOPS_MAX:
            replica = self._shared.replica
            if replica is None or not replica.leads:
                told(CHANGED)
                return
        self._pass_on(AdminRequest(min(message.hops + 1, HOPS_MAX), ticket, message.what, message.region), told)

    def _tell(self, source: str, ticket: int, problem: str) -> None:
        self._words.send(source, AdminResponse(ticket, problem[:512]))

    def _obey(self, replica: "RegionReplica", order: AdminRequest, answer: Answer) -> None:
        members = replica.members
        try:
            if order.what == "transfer":
                replica.transfer(_id(members, order.region) if order.region else 0, lambda reason: answer(_refused(reason)))
                return
            if order.what == "add":
                wanted = self._added(members, order.region)
            elif order.what == "remove":
                wanted = removed(members, order.region)
            else:
                raise RegionCommandError(f"unknown command {order.what!r}")
        except RegionCommandError as error:
            answer(str(error))
            return
        replica.change(wanted, lambda reason: answer(_refused(reason)))

    def _added(self, members: Members, region: str) -> Members:
        shared = self._shared
        if region == shared.region:
            raise RegionCommandError(f"{region!r} is a member already")
        endpoints = shared.endpoints.get(region, {})
        member = member_of(endpoints)
        if not member:
            raise RegionCommandError(f"no agents of region {region!r} are visible, or they disagree: is consensus.hierarchy set there?")
        part = shared.part
        groups = {endpoint.group_id for endpoint in endpoints.values() if endpoint.group_id}
        if part is None or groups - {part.group}:
            raise RegionCommandError(f"{region!r} belongs to another global group: give its agents empty data directories to join this one")
        return added(members, region, member)

    def stop(self) -> None:
        waiting, self._waiting = self._waiting, {}
        for answer in waiting.values():
            answer("the agent is shutting down")


def _refused(reason: str) -> str:
    if reason == "pending_change":
        return "another region change is in progress; retry when `pilotfish consensus regions` shows it has finished"
    if reason in ("not_leader", "transferring"):
        return CHANGED
    return f"the leading region refused: {reason}" if reason else ""


def _id(members: Members, region: str) -> int:
    found = [peer.id for peer in members.peers if peer.name == region]
    if not found:
        raise RegionCommandError(f"{region!r} is not a member of the global group")
    return found[0]


def added(members: Members, region: str, member: int) -> Members:
    """With the region; one of the same name that is another member (its group was lost) goes. Raises OrderError."""
    if member in members.voters:
        raise RegionCommandError(f"{region!r} is a member already")
    peers = {peer.id: peer for peer in members.peers if peer.name != region}
    peers[member] = Peer(member, region, "", region)
    return replace(
        members,
        voters=tuple(sorted((*(voter for voter in members.voters if voter in peers), member))),
        learners=tuple(learner for learner in members.learners if learner in peers and learner != member),
        peers=tuple(peer for _, peer in sorted(peers.items())),
        target=(),
        learners_next=(),
    )


def removed(members: Members, region: str) -> Members:
    """Without it. Raises OrderError."""
    gone = _id(members, region)
    voters = tuple(voter for voter in members.voters if voter != gone)
    if not voters:
        raise RegionCommandError(f"{region!r} is the only member; a group needs at least one")
    return replace(
        members,
        voters=voters,
        learners=tuple(learner for learner in members.learners if learner != gone),
        peers=tuple(peer for peer in members.peers if peer.id != gone),
        target=(),
        learners_next=(),
    )
