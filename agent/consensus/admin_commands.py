"""Admin commands for a consensus group, accepted by any agent and executed by the leader."""

import asyncio
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from agent.cluster.gossip.facts import VOTER
from agent.consensus.directory import ObservedMember
from agent.consensus.group_state import GroupState
from agent.consensus.host import Host
from agent.consensus.messages import AdminRequest, AdminResponse
from agent.consensus.modes.core.epoch import BYZANTINE
from agent.consensus.modes.switcher import ModeSwitcher
from agent.consensus.placement import peer_of
from agent.consensus.replica.log import Members

WAIT_S: Final = 10.0
LEADER_S: Final = 5.0
"""How long to wait for a leader."""
AGAIN_S: Final = 0.2
"""Retry interval while waiting for a leader."""
NO_LEADER: Final = "this agent knows of no leader: see `pilotfish consensus status`"
CHANGED: Final = "the leader has just changed; try again"


class AdminCallback(Protocol):
    """Callback that receives an error message (empty on success) and the response data."""

    def __call__(self, problem: str, detail: bytes = b"", /) -> None: ...


class AdminCommandError(Exception):
    """The command failed. The message is written for the operator."""


class AdminCommands:
    Error = AdminCommandError

    def __init__(self, service: GroupState, modes: ModeSwitcher) -> None:
        self._modes = modes
        self._service = service
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, asyncio.Future[tuple[str, bytes]]] = {}
        self._last = 0

    async def execute(self, action: str, name: str, *, pinned: bool = False) -> bytes:
        """Run a command and return its response data. Raises AdminCommandError or TimeoutError."""
        service = self._service
        if service.off:
            raise AdminCommandError(f"this agent is not participating in the group: {service.off}")
        end_at = self._loop.time() + LEADER_S
        problem, detail = await self._attempt(action, name, pinned)
        while problem in (NO_LEADER, CHANGED) and self._loop.time() < end_at:
            await asyncio.sleep(AGAIN_S)
            problem, detail = await self._attempt(action, name, pinned)
        if problem:
            raise AdminCommandError(problem)
        return detail

    async def _attempt(self, action: str, name: str, pinned: bool) -> tuple[str, bytes]:
        """Make one attempt and return (error message, response data)."""
        service = self._service
        future: asyncio.Future[tuple[str, bytes]] = self._loop.create_future()
        self._last += 1
        ticket = self._last
        self._waiting[ticket] = future
        # In a Byzantine epoch, a voter accepts mode commands only from its own operator.
        host = service.host()
        run_locally = action == "mode" and host is not None and host.mode == BYZANTINE
        try:
            if service.leads or run_locally:
                self._execute(
                    AdminRequest(ticket, action, name, pinned), lambda problem, detail=b"": self._resolve(ticket, problem, detail)
                )
            else:
                leader = service.leader_name()
                if not leader or not service.send_message(leader, AdminRequest(ticket, action, name, pinned)):
                    return NO_LEADER, b""
            async with asyncio.timeout(WAIT_S):
                return await future
        finally:
            self._waiting.pop(ticket, None)

    async def snapshot(self) -> int:
        """Take a local snapshot and return its index. Raises AdminCommandError or TimeoutError."""
        member = self._service.lifecycle.member
        if member is None or member.host.broken:
            raise AdminCommandError("this agent holds no state")
        if member.host.mode == BYZANTINE:
            raise AdminCommandError("in a Byzantine epoch, snapshots are taken only at checkpoints shared by all members")
        future: asyncio.Future[tuple[str, int]] = self._loop.create_future()
        member.snapshots.take(lambda reason, index: None if future.done() else future.set_result((reason, index)))
        async with asyncio.timeout(WAIT_S * 6):
            reason, index = await future
        if reason:
            raise AdminCommandError(f"the snapshot was not taken: {reason}")
        return index

    def take(self, name: str, message: AdminRequest | AdminResponse) -> None:
        """Handle a command forwarded by another agent, or the response to one of ours."""
        if isinstance(message, AdminResponse):
            self._resolve(message.ticket, message.problem, message.detail)
            return
        ticket, host = message.ticket, self._service.host()
        if message.what == "mode" and host is not None and host.mode == BYZANTINE:
            self._answer(name, ticket, "a Byzantine epoch is active: run the command on each voter", b"")
        else:
            self._execute(message, lambda problem, detail=b"": self._answer(name, ticket, problem, detail))

    def _answer(self, name: str, ticket: int, problem: str, detail: bytes) -> None:
        self._service.send_message(name, AdminResponse(ticket, problem[:512], detail))

    def _resolve(self, ticket: int, problem: str, detail: bytes) -> None:
        future = self._waiting.get(ticket)
        if future is not None and not future.done():
            future.set_result((problem, detail))

    def _execute(self, command: AdminRequest, reply: AdminCallback) -> None:
        host, modes = self._service.host(), self._modes
        action, name = command.what, command.name
        if host is None or not (host.leads or (action == "mode" and host.mode == BYZANTINE)):
            reply(CHANGED)
            return
        if action == "mode":
            modes.order(name, command.pinned, reply)
            return
        if action == "rules":
            reply("", msgspec.json.encode(modes.selector.status()))
            return
        if host.mode == BYZANTINE and action != "transfer":
            reply("membership is fixed during a Byzantine epoch: switch to another mode first (`pilotfish consensus mode`)")
            return
        try:
            if action == "transfer":
                host.transfer(_voter(host.members, name) if name else 0, lambda reason, index: reply(_transfer_message(host, reason)))
                return
            if action not in ("add", "remove"):
                raise AdminCommandError(f"this version does not support the command {action!r}")
            members = _added(host, self._service.seen, name) if action == "add" else _removed(host, name)
        except AdminCommandError as error:
            reply(str(error))
            return
        host.change(members, lambda reason, index: reply(_refusal_message(reason)))

    def stop(self) -> None:
        for future in self._waiting.values():
            if not future.done():
                future.set_result(("the agent is shutting down", b""))


def _transfer_message(host: Host, reason: str) -> str:
    if reason == "invalid" and host.mode == BYZANTINE:
        return "in Byzantine mode, leadership passes only to the next voter in turn: omit the agent's name"
    return _refusal_message(reason)


def _refusal_message(reason: str) -> str:
    if reason == "pending_change":
        return "another membership change is in progress; retry when `pilotfish consensus members` shows it has finished"
    return f"the leader refused: {reason}" if reason else ""


def _id(members: Members, name: str) -> int:
    found = [peer.id for peer in members.peers if peer.name == name]
    if not found:
        raise AdminCommandError(f"{name!r} is not a member of the group")
    return found[0]


def _voter(members: Members, name: str) -> int:
    member = _id(members, name)
    if member not in members.voters:
        raise AdminCommandError(f"{name!r} is a learner; only a voter can lead")
    return member


def _removed(host: Host, name: str) -> Members:
    members = host.members
    remaining = members.without(_id(members, name))
    if not remaining.voters:
        raise AdminCommandError(f"{name!r} is the only voter; a group needs at least one")
    return remaining


def _added(host: Host, seen: dict[str, ObservedMember], name: str) -> Members:
    members = host.members
    if any(peer.name == name and peer.id in members.voters for peer in members.peers):
        raise AdminCommandError(f"{name!r} is a voter already")
    row = seen.get(name)
    if row is None or not row.alive or not row.info.member or row.info.wants != VOTER:
        raise AdminCommandError(f"{name!r} is not a live agent that is eligible to vote (consensus.role: voter)")
    member = row.info.member
    peers = {peer.id: peer for peer in members.peers}
    peers[member] = peer_of(row, peers.get(member))
    return replace(
        members,
        voters=tuple(sorted((*members.voters, member))),
        learners=tuple(learner for learner in members.learners if learner != member),
        peers=tuple(peer for _, peer in sorted(peers.items())),
        target=(),
        learners_next=(),
    )
