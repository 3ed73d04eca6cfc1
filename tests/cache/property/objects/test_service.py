"""A region's object caches over failing tiers, against a model: agents converge on the acknowledged writes."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import ABSENT
from tests.harness.budget import examples
from tests.harness.objects.services import ObjectsRig
from tests.harness.redis.memory_tier import MemoryTier

AGENTS = st.sampled_from(["a", "b", "c"])
KEYS = st.sampled_from([b"k1", b"k2"])
TIERS = st.sampled_from(["l2", "l3"])
Rank = tuple[int, bytes]


class FleetMachine(RuleBasedStateMachine):
    """`written`: by key and rank, every value that was acknowledged, None for a deletion."""

    @initialize(write=st.sampled_from(["through", "behind"]))
    def begin(self, write: str) -> None:
        self.rig = ObjectsRig(default=NamespaceConfig(ttl=1e6, coherence="ttl", write=write), behind_delay=0.0)  # type: ignore[arg-type]
        self.behind = write == "behind"
        for name in "abc":
            self.rig.agent(name)
        self.written: dict[bytes, dict[Rank, bytes | None]] = {b"k1": {}, b"k2": {}}
        self.count = 0
        self.leases: list[tuple[str, bytes, int, int]] = []
        """Agent, key, token, and how many writes of the key there had been."""

    def tier(self, name: str) -> MemoryTier:
        tier = self.rig.l2["eu"] if name == "l2" else self.rig.l3
        assert tier is not None
        return tier

    @property
    def well(self) -> bool:
        return all(self.tier(name).writable for name in ("l2", "l3")) and not any(
            len(queue) for agent in self.rig.agents.values() for queue in agent.queues.values()
        )

    def value(self) -> bytes:
        self.count += 1
        return b"%d" % self.count

    def forget(self, agent: ObjectService, key: bytes) -> None:
        agent.invalidate("n", key)

    @rule(name=AGENTS, key=KEYS)
    def put(self, name: str, key: bytes) -> None:
        value, well = self.value(), self.well
        outcome = self.rig.put(self.rig.agent(name), key, value)
        self.acknowledged(key, outcome.version.rank, value, well)

    def acknowledged(self, key: bytes, rank: Rank, value: bytes | None, well: bool) -> None:
        """While the tiers are reachable, a write outranks all earlier acknowledged writes."""
        assert rank not in self.written[key]
        if well and not self.behind:
            assert rank > max(self.written[key], default=(0, b""))
        self.written[key][rank] = value

    @rule(name=AGENTS, key=KEYS)
    def delete(self, name: str, key: bytes) -> None:
        agent, well = self.rig.agent(name), self.well
        outcome = self.rig.run(agent.delete(agent.open("n"), key))
        self.acknowledged(key, outcome.version.rank, None, well)

    @rule(name=AGENTS, key=KEYS, known=st.booleans())
    def compare_and_set(self, name: str, key: bytes, known: bool) -> None:
        top = max(self.written[key].items(), default=None)
        agent, value, well = self.rig.agent(name), self.value(), self.well
        expect = ABSENT
        if known:
            answer = self.rig.run(agent.get(agent.open("n"), key))
            if answer.record is None:
                return
            expect = answer.record.version  # type: ignore[assignment]
        try:
            outcome = self.rig.put(agent, key, value, expect=expect)
        except Refused:
            return
        if well:
            assert top is None or (top[1] is None if expect is ABSENT else top[0] == expect.rank)  # type: ignore[attr-defined]
        self.written[key][outcome.version.rank] = value

    @rule(name=AGENTS, key=KEYS)
    def get(self, name: str, key: bytes) -> None:
        """Reads return written values, possibly from a write that failed midway."""
        agent = self.rig.agent(name)
        answer = self.rig.run(agent.get(agent.open("n"), key))
        if answer.record is not None and not answer.record.absent:
            self.written[key].setdefault(answer.record.version.rank, answer.record.payload)
            assert self.written[key][answer.record.version.rank] == answer.record.payload

    @rule(name=AGENTS, key=KEYS)
    def lease(self, name: str, key: bytes) -> None:
        agent = self.rig.agent(name)
        self.forget(agent, key)
        answer = self.rig.run(agent.get_or_lease(agent.open("n"), key, lease_s=60.0, wait_s=0.0))
        if answer.token and answer.layer == "miss" and self.well:
            self.leases.append((name, key, answer.token, len(self.written[key])))

    @rule(data=st.data())
    def fill(self, data: st.DataObject) -> None:
        if not self.leases:
            return
        name, key, token, writes = self.leases.pop(data.draw(st.integers(0, len(self.leases) - 1)))
        value = self.value()
        try:
            outcome = self.rig.put(self.rig.agent(name), key, value, token=token)
        except Refused:
            return
        if not self.behind and self.well:
            # No other agent loaded it meanwhile, and the fill did not overwrite a newer write in the tiers.
            assert len(self.written[key]) == writes or outcome.degraded
        self.written[key][outcome.version.rank] = value

    @rule(name=TIERS, reason=st.sampled_from(["timeout", "gone", "open"]), writes=st.booleans())
    def fail(self, name: str, reason: str, writes: bool) -> None:
        if writes:
            self.tier(name).failing_writes = reason  # type: ignore[assignment]
        else:
            self.tier(name).failing = reason  # type: ignore[assignment]

    @rule(name=TIERS)
    def heal(self, name: str) -> None:
        self.tier(name).failing = self.tier(name).failing_writes = None

    @rule(name=AGENTS, key=KEYS)
    def evict(self, name: str, key: bytes) -> None:
        self.forget(self.rig.agent(name), key)

    @invariant()
    def an_agent_never_holds_an_older_value_than_it_wrote(self) -> None:
        for agent in self.rig.agents.values():
            for key, item in agent.open("n").items.items():
                own = [rank for rank in self.written[key] if rank[1] == item.record.version.origin.encode()]
                assert item.record.version.rank[0] >= max((rank[0] for rank in own), default=0) or item.layer

    def teardown(self) -> None:
        if not hasattr(self, "rig"):
            return
        try:
            for name in ("l2", "l3"):
                self.heal(name)
            for agent in self.rig.agents.values():
                assert self.rig.run(agent.drain(10.0)) == 0
                assert agent.stats.writes_lost == 0
            for key, written in self.written.items():
                expected = max(written.items(), default=(None, None))[1]
                for agent in self.rig.agents.values():
                    self.forget(agent, key)
                    assert self.rig.get(agent, key)[1] == expected
        finally:
            self.rig.close()


FleetMachine.TestCase.settings = settings(max_examples=examples(40), stateful_step_count=30, deadline=None)
TestFleet = FleetMachine.TestCase
