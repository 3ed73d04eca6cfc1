"""Regions of real agents: those that act are killed, regions lose all their agents, and links between regions are cut in all ways, under
clients of the global state in all regions."""

import contextlib
import time
from pathlib import Path
from random import Random
from typing import Final

from tests.harness.consensus.regions import Chambers
from tests.harness.consensus.workload import Load

REGIONS: Final = {"eu": ("a", "b", "c"), "us": ("d",), "ap": ("e",)}
FAULTS_S: Final = 60.0
"""Then the history is judged, and new regions begin."""
PAUSE_S: Final = 3.0


class Faults:
    """One after the other, drawn from the seed."""

    def __init__(self, realm: Chambers, random: Random) -> None:
        self.realm = realm
        self.random = random

    def next(self) -> str:
        """What it was."""
        told = self.random.choice((self._cut_off, self._cut_pair, self._cut_one_way, self._kill_acting, self._kill_region, self._pause))()
        time.sleep(self.random.random() * PAUSE_S)  # how long it lasts is what is drawn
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
            who = self.realm.globally(self.random.choice(self.realm.running))["acts"]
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
    """One set of regions, and whether its history is well. Needs root."""
    random = Random(seed)
    with Chambers(REGIONS) as realm:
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
        wrong = load.judge() + "".join(realm.broken)
        load.keep(folder / f"history-{seed}")
        print(f"seed {seed}: {load.answered} answers; {wrong or 'linearizable, counted once, nothing lost'}", flush=True)
        return not wrong
