"""Purchases that name no level, on real agents in the chart's roles, under faults that a seed draws.

No wallet goes negative, and no acknowledged purchase is lost or doubled. The seed fixes the faults and their victims, but not the timing.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from random import Random

import pytest

from pilotfish import OutcomeUnknown, Unavailable
from tests.harness.documents.bank import DONE, UNKNOWN, Bank, Write
from tests.harness.documents.chart_roles import Platform
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

PLAYERS = 4
HISTORY_S = 12
"""Longer than a player retries. After it, a new replica copies a snapshot, and expired documents leave no tombstone."""
EMPTY_S = 6.0
"""Longer than a new cluster takes to start."""


class Faults:
    """Each public method injects one fault and repairs it."""

    def __init__(self, platform, bank, random):
        self.platform = platform
        self.bank = bank
        self.random = random

    def _wait_for_sales(self, count=4):
        goal = self.bank.count(DONE) + count
        wait_until(lambda: self.bank.count(DONE) >= goal, "purchases to succeed", 90)

    def _wait_for_outcomes(self, count):
        goal = len(self.bank.purchases) + len(self.bank.failures) + count
        wait_until(lambda: len(self.bank.purchases) + len(self.bank.failures) >= goal, "purchases to end", 90)

    def _read(self, name, path, timeout_s=30):
        return self.bank.http.get(f"http://{self.platform.api(name)}/v1/documents/{path}&timeout={timeout_s}s")

    def _two_replicas(self):
        """A data agent of each, or twice the same replica if there is only one."""
        platform = self.platform
        first = self.random.choice(platform.stores)
        others = [name for name in platform.stores if name not in platform.replica_of(first)]
        return first, self.random.choice(others or platform.stores)

    def _has_one_replica(self):
        return len(self.platform.replica_of(self.platform.stores[0])) == len(self.platform.stores)

    def recover(self):
        self.platform.heal()
        self.platform.wait_connected()
        self._wait_for_sales()

    def rolling_restart(self):
        """Players who use their sidecars, and never retry, see no failure."""
        bank, platform = self.bank, self.platform
        entrances, bank.entrances = bank.entrances, platform.sidecars
        bank.wait_for_writes_in_flight()
        bank.retries = False
        earlier = len(bank.failures)
        for name in self.random.sample(platform.stores, len(platform.stores)):
            assert platform.agents[name].stop() == 0
            platform.start(name)
            self.recover()
        bank.wait_for_writes_in_flight()
        assert bank.failures[earlier:] == []
        bank.retries, bank.entrances = True, entrances

    def cut_links(self):
        self.platform.cut(*self.random.sample(self.platform.stores, self.random.randint(2, len(self.platform.stores))))
        self._wait_for_outcomes(2)

    def crash(self):
        name = self.random.choice(self.platform.stores)
        self.platform.kill(name)
        self.platform.start(name)

    def lost_volume(self):
        """The replica is cut off first, so whatever it acknowledges alone is lost with it."""
        platform = self.platform
        if self._has_one_replica():
            self.crash()
            return
        victim = self.random.choice(platform.stores)
        platform.cut()
        deposit = {"operations": [{"op": "set", "path": "gold", "value": 1}]}
        vault = f"vaults/{self.random.getrandbits(32)}"
        outcome = Write(self.bank.http, vault, deposit, {"If-None-Match": "*"}).attempt(platform.api(victim), 1.0)
        platform.lose_volume(victim)
        platform.heal()
        for name in platform.replica_of(victim):
            platform.start(name)
        self.recover()
        assert outcome != DONE or self._read(victim, f"{vault}?level=strong").status_code == 200, "an acknowledged write was lost"

    def lost_scene_volume(self):
        """Like `lost_volume`, for a regional scene. Its events need a copy only if its region has a second replica."""
        platform = self.platform
        if platform.postgres:
            return
        victim = self.random.choice(platform.stores)
        name = f"duel-{self.random.getrandbits(32)}"
        acknowledged = [platform.client(victim).scene(name).post("ann", "En garde").data]
        platform.cut()
        with suppress(Unavailable, OutcomeUnknown):
            acknowledged.append(platform.client(victim, 1.0).scene(name).post("bob", "Touché").data)
        platform.lose_volume(victim)
        platform.heal()
        platform.start(victim)
        self.recover()
        stored = [event.data for event in platform.client(victim).scene(name).history()]
        assert stored[: len(acknowledged)] == acknowledged, "an acknowledged event was lost"

    def empty_replica_in_an_outage(self):
        platform = self.platform
        if self._has_one_replica():
            self.crash()
            return
        victim = self.random.choice(platform.stores)
        others = [name for name in platform.stores if name not in platform.replica_of(victim)]
        platform.kill(*others)
        platform.lose_volume(victim)
        platform.start(victim)
        assert self._read(victim, "wallets/w0?level=causal", EMPTY_S).status_code in (503, 504), "an empty replica served"
        for name in platform.stores:
            if name != victim:
                platform.start(name)

    def retries(self):
        """Responses get lost, so purchases are repeated at other agents. So is a write without a condition, after a later one."""
        bank, platform = self.bank, self.platform
        bank.lost_responses = 0.5
        self._wait_for_sales(8)
        bank.lost_responses = 0.0
        first, second = self._two_replicas()
        if not self._has_one_replica():
            platform.cut()
        prefix = f"mottos/{self.random.getrandbits(32)}"
        for number in range(32):  # the cut also parts the owners of one replica, so this finds a document that `first` owns
            path = f"{prefix}-{number}"
            old, new = (Write(bank.http, path, {"operations": [{"op": "set", "path": "text", "value": text}]}) for text in ("old", "new"))
            if old.attempt(platform.api(first), 1.0) == DONE:
                break
        assert new.attempt(platform.api(first)) == DONE, new.error
        assert old.attempt(platform.api(second), 1.0) in (DONE, UNKNOWN)
        self.recover()
        motto = self._read(second, f"{path}?max_staleness=0s").json()
        assert (motto["value"], motto["conflicts"]) == ({"text": "new"}, []), "a retry undid a later write"

    def late_watch(self):
        """A coupon expires, and its tombstone is removed, before its watcher returns."""
        name = self.random.choice(self.platform.stores)
        coupon = self.platform.client(name).documents.document("coupons", str(self.random.getrandbits(32)))
        coupon.put({"discount": 100}, ttl_s=1)
        seen = next(coupon.watch())
        wait_until(lambda: not self._read(name, f"coupons?id={seen.id}").json()["documents"], "the tombstone to go", 90, interval_s=0.5)
        page = self._read(name, f"coupons?id={seen.id}&after={seen.cursor}").json()
        assert [document["value"] for document in page["documents"]] == [None], "a watch missed a deletion"


QUICK_FAULTS = ("retries", "lost_volume", "rolling_restart")
FAULTS = (*QUICK_FAULTS, "cut_links", "crash", "lost_scene_volume", "empty_replica_in_an_outage", "late_watch")


def run_bank(folder, engine, regions, seed, kinds):
    random = Random(seed)
    with ExitStack() as stack:
        server = stack.enter_context(PostgresServer()) if engine == "postgres" else None
        data_agents = 3 if engine == "sqlite" and len(regions) == 1 else 2
        platform = stack.enter_context(Platform(folder, regions, data_agents, server, documents={"history": f"{HISTORY_S}s"}))
        bank = Bank(platform, seed)
        stack.enter_context(bank.http)
        pool = stack.enter_context(ThreadPoolExecutor(PLAYERS))
        stack.callback(bank.close)
        players = [pool.submit(bank.play, player) for player in range(PLAYERS)]
        faults = Faults(platform, bank, random)
        faults.recover()
        for kind in random.sample(kinds, len(kinds)):
            began = time.monotonic()
            getattr(faults, kind)()
            faults.recover()
            print(f"{kind}: {time.monotonic() - began:.1f} s; {bank.count(DONE)} castles sold, {len(bank.failures)} writes failed")
        bank.close()
        for player in players:
            player.result()
        for name in platform.stores:
            wallets = {wallet.id: wallet.value for wallet in platform.client(name).documents.scan("wallets", consistency="strong")}
            assert bank.audit(wallets) == [], name


def test_bank_on_the_charts_default_storage(tmp_path):
    run_bank(tmp_path, "sqlite", ["eu"], 0, QUICK_FAULTS)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("engine", "regions", "seed"),
    [("sqlite", ["eu"], 1), ("sqlite", ["eu", "us"], 2), ("postgres", ["eu"], 3), ("postgres", ["eu", "us"], 1)],
)
def test_bank(tmp_path, engine, regions, seed):
    run_bank(tmp_path, engine, regions, seed, FAULTS)
