"""Three in-memory Raft replicas: elections, commits, reads and failover."""

from collections import deque
from math import inf
from random import Random

import pytest

from agent.consensus.raft import wire
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.replica import io
from agent.consensus.replica.log import COMMAND, Entry, Members, Peer, Recovered, SnapshotMeta

CONFIG = RaftConfig(commit_notice_s=0.0)


def group_of(count: int, priorities: tuple[int, ...] = ()) -> Members:
    ids = tuple(range(1, count + 1))
    peers = tuple(Peer(one, f"n{one}", priority=priorities[one - 1] if priorities else 1) for one in ids)
    return Members(voters=ids, peers=peers)


class Table:
    """Instant, ordered delivery and instant writes. `cut` has the isolated members."""

    def __init__(self, members: Members, config: RaftConfig = CONFIG) -> None:
        self.now = 0.0
        begin = Recovered(snapshot=SnapshotMeta(index=1, term=1, members=members))
        self.raft = {one: Raft(one, config, Random(one), begin, 0.0) for one in (*members.voters, *members.learners)}
        self.applied: dict[int, list[Entry]] = {one: [] for one in self.raft}
        self.effects: list[tuple[int, io.Effect]] = []
        self.cut: set[int] = set()

    def feed(self, member: int, event: io.Input) -> list[io.Effect]:
        """Feed an input, run until idle, and return the result."""
        begin = len(self.effects)
        queue = deque([(member, event)])
        while queue:
            at, event = queue.popleft()
            for effect in self.raft[at].step(self.now, event):
                self.effects.append((at, effect))
                if isinstance(effect, io.Persist):
                    queue.append((at, io.Stored(effect.number)))
                elif isinstance(effect, io.Deliver):
                    self.applied[at] += effect.entries
                elif isinstance(effect, io.StoreChunk):
                    queue.append((at, io.SnapshotStored(effect.meta)))
                elif isinstance(effect, io.Send) and not {at, effect.to} & self.cut and effect.to in self.raft:
                    queue.append((effect.to, io.Receive(at, wire.decode(wire.encode(effect.message)))))
        return [effect for at, effect in self.effects[begin:] if at == member]

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while True:
            due = {one: raft.next_wake() for one, raft in self.raft.items() if one not in self.cut}
            first = min(due, key=lambda one: due[one])
            if due[first] > until:
                break
            self.now = max(self.now, due[first])
            self.feed(first, io.Wake())
        self.now = until

    def elect(self) -> Raft:
        for _ in range(20):
            self.run(1.0)
            leads = [raft for one, raft in self.raft.items() if raft.role == "leader" and one not in self.cut]
            if leads:
                return max(leads, key=lambda raft: raft.term)
        raise AssertionError("no leader in 20 s")


def test_group_elects_a_leader_and_commits() -> None:
    table = Table(group_of(3))
    leader = table.elect()
    said = table.feed(leader.me, io.Propose(((7, b"a"), (8, b"b"))))
    assert [one for one in said if isinstance(one, io.Proposed)] == [io.Proposed(7, 3, 2), io.Proposed(8, 4, 2)]
    for applied in table.applied.values():
        assert [entry.data for entry in applied if entry.kind == COMMAND] == [b"a", b"b"]


def test_one_proposal_of_many_commands_is_one_write_and_one_message_to_each() -> None:
    table = Table(group_of(3))
    leader = table.elect()
    said = leader.step(table.now, io.Propose(tuple((ticket, b"x") for ticket in range(50))))
    assert [type(one).__name__ for one in said] == ["Persist", *["Proposed"] * 50, "Send", "Send"]
    assert len(said[0].entries) == 50 and len(said[-1].message.entries) == 50


@pytest.mark.parametrize("lease", [False, True])
def test_leader_and_follower_reads_see_commits(lease: bool) -> None:
    table = Table(group_of(3))
    leader = table.elect()
    table.feed(leader.me, io.Propose(((1, b"a"),)))
    for member in table.raft:
        said = table.feed(member, io.Read(5, lease))
        assert io.ReadReady(5, 3) in said


def test_new_leader_has_every_committed_entry() -> None:
    table = Table(group_of(3))
    first = table.elect()
    table.feed(first.me, io.Propose(((1, b"a"),)))
    table.cut = {first.me}
    second = table.elect()
    assert second.me != first.me
    table.feed(second.me, io.Propose(((2, b"b"),)))
    assert [entry.data for entry in table.applied[second.me] if entry.kind == COMMAND] == [b"a", b"b"]
    table.cut = set()
    table.run(1.0)
    assert first.role == "follower" and first.commit == second.commit


def test_unelectable_member_forgets_a_lost_leader() -> None:
    """A learner and a voter with a full disk never campaign, but must still forget a lost leader."""
    voters = group_of(3)
    table = Table(Members(voters=voters.voters, learners=(9,), peers=(*voters.peers, Peer(9, "n9"))))
    leader = table.elect()
    full = next(one for one in voters.voters if one != leader.me)
    table.feed(full, io.Storage(False))
    table.run(1.0)
    assert {table.raft[one].leader for one in (full, 9)} == {leader.me}
    table.cut = set(voters.voters) - {full}
    table.run(3.0)
    for one in (full, 9):
        assert table.raft[one].leader == 0 and table.raft[one].next_wake() == inf
        changes = [effect.leader for at, effect in table.effects if at == one and isinstance(effect, io.Changed)]
        assert changes[-2:] == [leader.me, 0]
    table.cut = set()
    again = table.elect()
    table.run(1.0)
    assert {table.raft[one].leader for one in (full, 9)} == {again.me}
