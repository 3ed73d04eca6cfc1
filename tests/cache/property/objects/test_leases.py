"""Fill leases against a model: one holder at a time, and no store with an invalidated or expired token."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from agent.cache.objects.core.leases import Leases
from tests.harness.budget import examples

NAMES = st.sampled_from([b"a", b"b", b"c"])
TOKENS = st.integers(1, 4)


class LeaseMachine(RuleBasedStateMachine):
    @initialize()
    def begin(self) -> None:
        self.leases = Leases(leases_max=8)
        self.model: dict[bytes, tuple[int, float]] = {}
        self.now = 0.0

    def live(self, name: bytes) -> tuple[int, float] | None:
        held = self.model.get(name)
        return held if held is not None and held[1] > self.now else None

    @rule(name=NAMES, token=TOKENS, ttl=st.integers(1, 5))
    def take(self, name: bytes, token: int, ttl: int) -> None:
        left = self.leases.take(name, token, self.now, ttl)
        held = self.live(name)
        if held is not None and held[0] != token:
            assert left == held[1] - self.now > 0
        else:
            assert left == 0.0
            self.model[name] = (token, self.now + ttl)

    @rule(name=NAMES, token=TOKENS)
    def use(self, name: bytes, token: int) -> None:
        held = self.live(name)
        may = held is not None and held[0] == token
        assert self.leases.use(name, token, self.now) == may
        if may:
            del self.model[name]

    @rule(name=NAMES, token=TOKENS)
    def give_up(self, name: bytes, token: int) -> None:
        held = self.live(name)
        gone = self.leases.give_up(name, token)
        if held is not None:
            assert gone == (held[0] == token)
        if gone:
            self.model.pop(name, None)

    @rule(name=NAMES)
    def invalidate(self, name: bytes) -> None:
        held = self.live(name)
        went = self.leases.invalidate(name)
        assert went or held is None
        self.model.pop(name, None)

    @rule(seconds=st.integers(1, 4))
    def wait(self, seconds: int) -> None:
        self.now += seconds

    @rule()
    def sweep(self) -> None:
        self.leases.sweep(self.now)
        assert len(self.leases) == sum(self.live(name) is not None for name in self.model)

    @invariant()
    def who_holds_is_who_may_fill(self) -> None:
        for name in (b"a", b"b", b"c"):
            for token in range(1, 5):
                held = self.live(name)
                assert self.leases.holds(name, token, self.now) == (held is not None and held[0] == token)


LeaseMachine.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=40, deadline=None)
TestLeases = LeaseMachine.TestCase


def test_full_table_evicts_the_oldest_lease() -> None:
    leases = Leases(leases_max=2)
    assert leases.take(b"a", 1, 0.0, 1.0) == leases.take(b"b", 2, 0.0, 9.0) == 0.0
    assert leases.take(b"c", 3, 2.0, 9.0) == 0.0  # replaces the expired lease
    assert leases.expired == 1 and leases.holds(b"b", 2, 2.0)
    assert leases.take(b"d", 4, 2.0, 9.0) == 0.0
    assert len(leases) == 2 and not leases.holds(b"b", 2, 2.0)
