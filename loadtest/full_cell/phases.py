"""The phases of a run. The users are active throughout, and each phase prints its results when it ends."""

import multiprocessing
import time
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection
from textwrap import indent
from typing import Any

import uvloop

from loadtest.full_cell import generator, meter
from loadtest.full_cell.fleet import CellFleet
from loadtest.full_cell.generator import Losses, Share
from loadtest.full_cell.sign_ups import sign_up
from loadtest.full_cell.tally import Tally
from loadtest.turn.checks import SUBJECTS_MISSED_MAX
from loadtest.turn.workload import REPLY_S

PHASES = ("steady", "directory", "loss", "restart")
TAKEOVER_S = 10.0
"""From a kill until the owner's lease has ended, and the turns that waited for that have too."""


def report(title: str, *texts: object) -> None:
    print(title, *(indent(str(text), "  ") for text in texts), sep="\n", flush=True)


class Run:
    def __init__(self, fleet: CellFleet, users: int, history: str, seconds: float, restarts: int) -> None:
        self.have_checks_passed = True
        self._fleet = fleet
        self._users = users
        self._seconds = seconds
        self._restarts = restarts
        self._pipes = [self._start_generator(number, history) for number in range(len(fleet.model_ports))]

    def _start_generator(self, number: int, history: str) -> Connection:
        fleet = self._fleet
        count = len(fleet.model_ports)
        users = range(self._users * number // count, self._users * (number + 1) // count)
        apis = [fleet.api(name) for name in fleet.clients_of(number)]
        share = Share(users, history, apis, [fleet.listener(name) for name in fleet.client_names], fleet.model_ports[number])
        context = multiprocessing.get_context("spawn")
        near, far = context.Pipe()
        process = context.Process(target=generator.serve, args=(far, share))
        process.start()
        far.close()
        fleet.callback(process.kill)
        return near

    def _call_generators(self, method: str, *arguments: object) -> list[Any]:
        for pipe in self._pipes:
            pipe.send((method, *arguments))
        return [pipe.recv() for pipe in self._pipes]

    def _take_tally(self) -> Tally:
        return sum(self._call_generators("take_tally"), Tally())

    def _require(self, condition: bool, failure: str) -> None:
        if not condition:
            self.have_checks_passed = False
            report(f"NOT VALID: {failure}")

    @contextmanager
    def _phase(self, title: str, *, may_fail: bool = False) -> Iterator[None]:
        """Unless turns may fail, all must succeed, and nearly all must recall what they asked about."""
        before = meter.read(self._fleet)
        yield
        tally = self._take_tally()
        report(title, tally, meter.describe(before, meter.read(self._fleet), tally.turns))
        if not may_fail:
            self._require(not tally.failures, "turns have failed")
            self._require(tally.lacking_recall <= SUBJECTS_MISSED_MAX * tally.turns, "too many prompts lacked recall")

    def connect(self) -> None:
        self._call_generators("connect")

    def play(self, phases: list[str]) -> None:
        self._call_generators("start")
        with self._phase("Until the first replies have ended", may_fail=True):
            time.sleep(REPLY_S + 0.5)
        for name in phases:
            getattr(self, f"_play_{name}")()
        self._call_generators("stop")
        report("The last turns", self._take_tally(), meter.describe_memory(self._fleet))

    def _play_steady(self) -> None:
        with self._phase("Steady load"):
            time.sleep(self._seconds)

    def _play_directory(self) -> None:
        apis = [f"{host}:15030" for host in self._fleet.other_cells.values()]
        with self._phase(f"While the directory places the new users of {len(apis)} other cells"):
            placed = uvloop.run(sign_up(apis, self._users, self._seconds / 3))
        report("Placements", placed)
        self._require(placed.is_complete, "placements have failed")

    def _play_loss(self) -> None:
        fleet = self._fleet
        *others, lost = fleet.owners
        with self._phase("An owner is killed", may_fail=True):
            fleet.kill(lost)
            time.sleep(TAKEOVER_S)
            fleet.wait_balanced(others)
        with self._phase("Without that owner, until it is back", may_fail=True):
            time.sleep(self._seconds / 5)
            fleet.start(lost)
            fleet.wait_balanced(fleet.owners)

    def _play_restart(self) -> None:
        fleet = self._fleet
        restarted = fleet.owners[: self._restarts]
        with self._phase(f"A rolling restart of {len(restarted)} owners", may_fail=True):
            for name in restarted:
                fleet.stop(name)
                fleet.start(name)
                fleet.wait_balanced(fleet.owners)

    def check_storage(self) -> None:
        """Read the rooms at an owner, which has no participants and so loads them from storage."""
        losses: list[Losses] = self._call_generators("find_losses", self._fleet.api(self._fleet.owners[0]))
        total = Losses(
            [chat for one in losses for chat in one.chats],
            sum(one.undelivered_edits for one in losses),
            sum(one.unstored_edits for one in losses),
        )
        report("Every chat and room was compared with what its users have", total)
        self._require(total.are_none, "acknowledged writes were lost")
