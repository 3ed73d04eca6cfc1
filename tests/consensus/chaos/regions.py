"""Chaos for regions of real agents: kill region leaders and whole regions, and cut links, while clients use the global state."""

import contextlib
import time
from pathlib import Path
from random import Random
from typing import Final

from tests.harness.consensus.regions import PartitionedRegions
from tests.harness.consensus.workload import Load

REGIONS: Final = {"eu": ("a", "b", "c"), "us": ("d",), "ap": ("e",)}
FAULTS_S: Final = 60.0
"""Seconds before the history is checked and new regions start."""
PAUSE_S: Final = 3.0


class Faults:
    """A seeded sequence of faults."""

    def __init__(self, realm: PartitionedRegions, random: Random) -> None:
        self.realm = realm
        self.random = random

    def next(self) -> str:
        """Inject the next fault and return its description."""
        told = self.random.choice((self._cut_off, self._cut_pair, self._cut_one_way, self._kill_acting, self._kill_region, self._pause))()
        time.sleep(self.random.random() * PAUSE_S)  # the fault's duration is random
        if self.random.random() < 0.5:
            self.realm.heal()
        return told

    def _cut_off(self) -> str:
        region = self.random.choice(list(REGIONS))
        self.realm.cut_off(region)
        return f"cut off {region}"

    def _two(self) -> tuple[str, str, list[tuple[str, str]]]:
        one, other = self.random.sample(list(REGIONS), 2)
        return one, other, [(a, b) for a in REGIONS[one] for b in REGIONS[other]]

    def _cut_pair(self) -> str:
        one, other, links = self._two()
        self.realm.cut(*links, *((b, a) for a, b in links))
        return f"cut {one} - {other}"

    def _cut_one_way(self) -> str:
        one, other, links = self._two()
        self.realm.cut(*links)
        return f"{other} does not hear {one}"

    def _kill_acting(self) -> str:
        who = ""
        with contextlib.suppress(OSError):
            who = self.realm.globally(self.random.choice(self.realm.running))["is_representative"]
        if who in self.realm.running:
            self._kill(who)
        return f"kill {who or 'nobody'}, who acts"

    def _kill_region(self) -> str:
        region = self.random.choice(list(REGIONS))
        self._kill(*REGIONS[region])
        return f"kill all of {region}"

    def _kill(self, *names: str) -> None:
        self.realm.kill(*names)
        time.sleep(self.random.random() * PAUSE_S / 2)
        for name in names:
            self.realm.start(name)

    def _pause(self) -> str:
        name = self.random.choice(self.realm.running)
        self.realm.pause(name)
        time.sleep(self.random.random() * PAUSE_S / 2)
        self.realm.resume(name)
        return f"pause {name}"


def round_of(seed: int, until: float, folder: Path) -> bool:
    """Run one set of regions and return whether its history is valid. Needs root."""
    random = Random(seed)
    with PartitionedRegions(REGIONS) as realm:
        realm.leading()
        with Load(realm.places, seed, clients=6, scope="global") as load:
            load.more(60)
            faults = Faults(realm, random)
            end = min(time.monotonic() + FAULTS_S, until)
            while time.monotonic() < end:
                print(f"  {faults.next()}", flush=True)
            realm.heal()
            realm.leading()
            load.more(60, 60.0)
        wrong = load.check_history() + "".join(realm.broken)
        load.keep(folder / f"history-{seed}")
        print(f"seed {seed}: {load.answered} answers; {wrong or 'linearizable, counted once, nothing lost'}", flush=True)
        return not wrong
