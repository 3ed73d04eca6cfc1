"""Admin commands that add or remove regions or transfer global leadership, accepted by any agent and executed by the leader."""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from agent.consensus.bootstrap import floor_now
from agent.consensus.hierarchy.bootstrap import groups_of, member_of
from agent.consensus.hierarchy.core.commands import Recover, Regroup
from agent.consensus.hierarchy.group_state import GlobalState
from agent.consensus.hierarchy.messages import HOPS_MAX, AdminRequest, AdminResponse
from agent.consensus.hierarchy.region_replica import RegionReplica
from agent.consensus.interfaces import CallbackJob
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome
from agent.consensus.member_state import draw_id
from agent.consensus.replica.log import Members, Peer

WAIT_S: Final = 10.0
LEADER_S: Final = 10.0
"""How long to wait for a leading region."""
AGAIN_S: Final = 0.25
"""Retry interval while waiting for one."""
RELAYS_MAX: Final = 256
NO_LEADER: Final = "no region leads the global group, or it cannot be reached: see `pilotfish consensus regions`"
CHANGED: Final = "the leading region has just changed; try again"

Answer = Callable[[str], None]
"""Receives an error message, which is empty on success."""
LOCAL_ACTIONS: Final = ("recover", "join")


class RegionCommandError(Exception):
    """The command failed. The message is written for the operator."""


async def regroup(shared: GlobalState, action: str) -> None:
    """Disaster recovery after a majority of regions is permanently lost: one survivor recreates the global group and the others join it.

    Only an operator can know that the lost regions will not return. The operator issues the command at the regional leader, and the
    regional group commits it.
    Recreate the global group with only this region (`recover`), or prepare to `join` another. Raises RegionCommandError.
    """
    host, part, consensus = shared.consensus.host(), shared.part, shared.consensus
    if host is None or part is None or not host.leads:
        raise RegionCommandError(f"run the command on the agent that leads this region: {consensus.leader_name() or 'no current leader'}")
    if not part.me or part.home != consensus.lifecycle.group_id:
        raise RegionCommandError("this region is not in a global group: there is nothing to recover")
    if shared.without_s() <= shared.config.timing.election:
        raise RegionCommandError("a region leads the global group, or did a moment ago: `add` and `remove` change its regions")
    me = draw_id()
    members, group = Members(), 0
    if action == "recover":
        members = Members(voters=(me,), peers=(Peer(me, shared.region, "", shared.region),))
        group = shared.bootstrap.id_of(members)
    else:
        groups = groups_of(shared.endpoints) - {part.group}
        if len(groups) != 1:
            raise RegionCommandError(f"found {len(groups)} other global groups, expected one: run `recover` in another region first")
        group = groups.pop()
    change = Regroup(me, members, group, consensus.lifecycle.group_id)
    command = encode_command(Recover(change, floor_now()) if members.voters else change)
    future: asyncio.Future[tuple[str, Outcome | None]] = asyncio.get_running_loop().create_future()
    host.submit(CallbackJob(command, lambda reason, outcome: None if future.done() else future.set_result((reason, outcome))))
    reason, outcome = await future
    if outcome is None:
        raise RegionCommandError(f"the region's group refused: {reason}; try again")
    if outcome.error:
        raise RegionCommandError("the region has changed its global group meanwhile")
    consensus.emit_event(
        "consensus", f"region {shared.region} recreates the global group" if members.voters else "this region is waiting to be added"
    )


class RegionCommands:
    Error = RegionCommandError

    def __init__(self, shared: GlobalState) -> None:
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, Answer] = {}
        self._last = 0

    async def execute(self, action: str, region: str) -> None:
        """Run `add`, `remove` or `transfer` on the global leader, or `recover` or `join` in this region.

        Raises RegionCommandError or TimeoutError.
        """
        if action in LOCAL_ACTIONS:
            async with asyncio.timeout(WAIT_S):
                await regroup(self._shared, action)
            return
        end_at = self._loop.time() + LEADER_S
        problem = await self._attempt(action, region)
        while problem in (NO_LEADER, CHANGED) and self._loop.time() < end_at:
            await asyncio.sleep(AGAIN_S)
            problem = await self._attempt(action, region)
        if problem:
            raise RegionCommandError(problem)

    async def _attempt(self, action: str, region: str) -> str:
        future: asyncio.Future[str] = self._loop.create_future()

        def on_result(problem: str) -> None:
            if not future.done():
                future.set_result(problem)

        ticket = self._route(AdminRequest(1, 0, action, region), on_result)
        try:
            async with asyncio.timeout(WAIT_S):
                return await future
        finally:
            self._waiting.pop(ticket, None)

    def _route(self, command: AdminRequest, reply: Answer) -> int:
        """Execute the command or forward it to the next hop. Return the pending ticket, or 0."""
        replica = self._shared.replica
        if replica is not None and replica.leads:
            self._execute(replica, command, reply)
            return 0
        to = self._shared.leader_name()
        if len(self._waiting) >= RELAYS_MAX:
            del self._waiting[next(iter(self._waiting))]
        self._last += 1
        self._waiting[self._last] = reply
        if (
            command.hops > HOPS_MAX
            or not to
            or not self._shared.send(to, AdminRequest(command.hops, self._last, command.what, command.region))
        ):
            del self._waiting[self._last]
            reply(NO_LEADER)
        return self._last

    def take(self, source: str, message: AdminRequest | AdminResponse) -> None:
        """Handle a forwarded command or its result."""
        if isinstance(message, AdminResponse):
            reply = self._waiting.pop(message.ticket, None)
            if reply is not None:
                reply(message.problem)
            return
        ticket = message.ticket
        on_result: Answer = lambda problem: self._send_reply(source, ticket, problem)  # noqa: E731
        if message.hops >= HOPS_MAX:
            replica = self._shared.replica
            if replica is None or not replica.leads:
                on_result(CHANGED)
                return
        self._route(AdminRequest(min(message.hops + 1, HOPS_MAX), ticket, message.what, message.region), on_result)

    def _send_reply(self, source: str, ticket: int, problem: str) -> None:
        self._shared.send(source, AdminResponse(ticket, problem[:512]))

    def _execute(self, replica: RegionReplica, command: AdminRequest, reply: Answer) -> None:
        members = replica.members
        try:
            if command.what == "transfer":
                replica.transfer(_id(members, command.region) if command.region else 0, lambda reason: reply(_refusal_message(reason)))
                return
            if command.what == "add":
                wanted = self._added(members, command.region)
            elif command.what == "remove":
                wanted = removed(members, command.region)
            else:
                raise RegionCommandError(f"unknown command {command.what!r}")
        except RegionCommandError as error:
            reply(str(error))
            return
        replica.change(wanted, lambda reason: reply(_refusal_message(reason)))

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
        for reply in waiting.values():
            reply("the agent is shutting down")


def _refusal_message(reason: str) -> str:
    if reason == "pending_change":
        return "another region change is in progress; retry when `pilotfish consensus regions` shows it has finished"
    if reason in ("not_leader", "transferring"):
        return CHANGED
    return f"the leading region refused: {reason}" if reason else ""


def not_a_member(region: str) -> str:
    return f"{region!r} is not a member of the global group"


def _id(members: Members, region: str) -> int:
    found = [peer.id for peer in members.peers if peer.name == region]
    if not found:
        raise RegionCommandError(not_a_member(region))
    return found[0]


def added(members: Members, region: str, member: int) -> Members:
    """Add the region, replacing a member of the same name whose regional group was lost. Raises RegionCommandError."""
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
    """Remove the region. Raises RegionCommandError."""
    remaining = members.without(_id(members, region))
    if not remaining.voters:
        raise RegionCommandError(f"{region!r} is the only member; a group needs at least one")
    return remaining
