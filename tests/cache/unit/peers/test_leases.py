"""A key owner's fill leases: one agent loads and the others wait."""

from collections import Counter
from itertools import count

from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from hypothesis.strategies import booleans, floats, sampled_from

from agent.cache.peers.core.leases import BUSY, FOUND, LEASED, NOT_OWNER, OVER, PASS, PASS_S, WAIT, FillLeases

KEY = b"key"


def leases(**more) -> FillLeases:
    tokens = count(1)
    return FillLeases(more.get("lease_s", 10.0), more.get("waiting_max", 100), lambda: next(tokens))


def shown(verdicts) -> list[tuple[int, int]]:
    return [(verdict.waiter, verdict.outcome) for verdict in verdicts]


def test_first_caller_loads_and_waiters_get_the_result():
    home = leases()
    first = home.request(0.0, KEY, 1, "a", 5.0)
    assert first.outcome == LEASED
    assert [home.request(0.0, KEY, number, "b", 5.0).outcome for number in (2, 3)] == [WAIT, WAIT]
    assert home.valid(1.0, KEY, first.token)
    assert not home.valid(1.0, KEY, first.token + 1)
    assert shown(home.offered(KEY)) == [(2, FOUND), (3, FOUND)]
    assert not home.valid(1.0, KEY, first.token)
    assert home.waiting == 0


def test_dead_loader_hands_over_with_a_new_token():
    home = leases()
    first = home.request(0.0, KEY, 1, "a", 5.0)
    home.request(0.0, KEY, 2, "b", 5.0)
    home.request(0.0, KEY, 3, "c", 5.0)
    heir = home.on_peer_lost(1.0, "a")
    assert shown(heir) == [(2, LEASED)]
    assert heir[0].token != first.token
    assert heir[0].before == first.token
    assert not home.valid(1.0, KEY, first.token)
    assert shown(home.offered(KEY)) == [(3, FOUND)]


def test_lease_expires():
    home = leases(lease_s=2.0)
    first = home.request(0.0, KEY, 1, "a", 5.0)
    home.request(0.0, KEY, 2, "b", 5.0)
    assert home.expire(1.9) == []
    assert shown(home.expire(2.0)) == [(2, LEASED)]
    assert home.released(2.1, KEY, first.token, unshared=False) == []  # the old token is invalid
    home.offered(KEY)
    alone = home.request(10.0, KEY, 3, "a", 5.0)
    assert home.request(11.9, KEY, 4, "b", 0.0).outcome == OVER
    later = home.request(12.0, KEY, 5, "b", 0.0)
    assert later.outcome == LEASED
    assert not home.valid(12.0, KEY, alone.token)


def test_a_failed_load_is_tried_by_the_next_and_an_unshared_one_by_all():
    home = leases()
    first = home.request(0.0, KEY, 1, "a", 5.0)
    home.request(0.0, KEY, 2, "b", 5.0)
    home.request(0.0, KEY, 3, "c", 5.0)
    heir = home.released(1.0, KEY, first.token, unshared=False)
    assert shown(heir) == [(2, LEASED)]
    assert shown(home.released(2.0, KEY, heir[0].token, unshared=True)) == [(3, PASS)]
    assert home.request(2.0 + PASS_S - 0.1, KEY, 4, "a", 5.0).outcome == PASS
    assert home.request(2.0 + PASS_S, KEY, 5, "a", 5.0).outcome == LEASED


def test_waiters_are_bounded_and_time_out():
    home = leases(waiting_max=1)
    home.request(0.0, KEY, 1, "a", 5.0)
    assert home.request(0.0, KEY, 2, "b", 1.0).outcome == WAIT
    assert home.request(0.0, KEY, 3, "c", 1.0).outcome == BUSY
    assert home.request(0.0, KEY, 4, "c", 0.0).outcome == OVER
    assert shown(home.expire(1.0)) == [(2, OVER)]
    assert home.request(1.0, KEY, 5, "c", 1.0).outcome == WAIT
    home.left(KEY, 5)
    assert home.waiting == 0


def test_moved_keys_are_released():
    home = leases()
    home.request(0.0, KEY, 1, "a", 5.0)
    home.request(0.0, KEY, 2, "b", 5.0)
    home.request(0.0, b"other", 3, "b", 5.0)
    assert shown(home.keep(lambda key: key == b"other")) == [(2, NOT_OWNER)]
    assert len(home) == 1


class AnyOrder(RuleBasedStateMachine):
    """In any order of events, there is one loader at a time and each waiter is notified exactly once."""

    def __init__(self) -> None:
        super().__init__()
        self.home = leases(lease_s=3.0, waiting_max=6)
        self.now = 0.0
        self.next = 0
        self.waits: set[int] = set()
        self.agent_of: dict[int, str] = {}
        self.holder: dict[bytes, tuple[int, str, float]] = {}

    def take(self, verdicts) -> None:
        heard = Counter(verdict.waiter for verdict in verdicts)
        assert all(times == 1 and waiter in self.waits for waiter, times in heard.items())
        self.waits -= set(heard)

    def heirs(self, key, verdicts) -> None:
        for verdict in verdicts:
            if verdict.outcome == LEASED:
                self.holder[key] = (verdict.token, self.agent_of[verdict.waiter], self.now + 3.0)

    @rule(key=sampled_from([b"x", b"y"]), agent=sampled_from(["a", "b", "c"]), wait=sampled_from([0.0, 1.0, 9.0]))
    def request(self, key, agent, wait):
        self.next += 1
        self.agent_of[self.next] = agent
        verdict = self.home.request(self.now, key, self.next, agent, wait)
        if verdict.outcome == WAIT:
            self.waits.add(self.next)
        if verdict.outcome == LEASED:
            held = self.holder.get(key)
            assert held is None or held[2] <= self.now, "two loaders at once"
            self.holder[key] = (verdict.token, agent, self.now + 3.0)

    @rule(key=sampled_from([b"x", b"y"]), unshared=booleans())
    def release(self, key, unshared):
        token, _, _ = self.holder.pop(key, (0, "", 0.0))
        verdicts = self.home.released(self.now, key, token, unshared=unshared)
        self.take(verdicts)
        self.heirs(key, verdicts)

    @rule(key=sampled_from([b"x", b"y"]))
    def offer(self, key):
        self.holder.pop(key, None)
        self.take(self.home.offered(key))

    @rule(by=floats(0.1, 4.0))
    def time_passes(self, by):
        self.now += by
        for key in (b"x", b"y"):
            if key in self.holder and self.holder[key][2] <= self.now:
                del self.holder[key]
        verdicts = self.home.expire(self.now)
        self.take(verdicts)
        granted = [verdict for verdict in verdicts if verdict.outcome == LEASED]
        for verdict in granted:
            key = next(key for key in (b"x", b"y") if self.home.valid(self.now, key, verdict.token))
            self.heirs(key, [verdict])

    @rule(agent=sampled_from(["a", "b", "c"]))
    def dies(self, agent):
        self.waits = {waiter for waiter in self.waits if self.agent_of[waiter] != agent}
        for key in [key for key, held in self.holder.items() if held[1] == agent]:
            del self.holder[key]
        verdicts = self.home.on_peer_lost(self.now, agent)
        self.take(verdicts)
        for verdict in verdicts:
            key = next(key for key in (b"x", b"y") if self.home.valid(self.now, key, verdict.token))
            self.heirs(key, [verdict])

    @invariant()
    def counts(self):
        assert self.home.waiting == len(self.waits) <= 6
        for key, (token, _, until) in self.holder.items():
            assert self.home.valid(self.now, key, token) == (self.now < until)


TestAnyOrder = AnyOrder.TestCase
