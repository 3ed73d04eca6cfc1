"""How long replicated changes wait for ticks, on simulated time. The pacer is real; owners, commits and the link are a model."""

import asyncio
from contextlib import suppress
from math import inf
from random import Random
from typing import NamedTuple

import pytest

from agent.documents.engine.worker import RETRY_S, TICK_S, Pacer
from tests.harness.simulated_loop import SimulatedLoop

LINK_S = 0.02
SHORT_COMMIT_S = 0.002
LONG_COMMIT_S = 0.013
"""Over half a tick, which leaves no time for another."""
COMMIT_JITTER_S = 0.0004
CLOCK_SKEW_S = 0.0005
POLL_S = 0.002
ROUNDING_S = 1e-9
WARM_UP_S = 1.5 * RETRY_S
"""A pacer may give up at its first attempt."""
SECONDS = 3.0
WRITES_PER_OWNER_S = 250


class Change(NamedTuple):
    written_at: float
    causes: list[int]
    """How many commits each owner of its region had made."""


class Frame(NamedTuple):
    sender: int
    commit: int
    changes: list[Change]


class Owner:
    """Each of its commits concerns every owner of the other region, as with partitions that the regions divide differently."""

    def __init__(self, number, clock_offset_s, commit_s, random):
        self.number = number
        self.siblings = []
        self.peers = []
        self.sent = 0
        self.received = {}
        self.commits = 0
        self.lags_s = []
        self._clock_offset_s = clock_offset_s
        self._commit_s = commit_s
        self._random = random
        self._loop = asyncio.get_running_loop()
        self._pacer = Pacer()
        self._jobs = []
        self._last_job_at = 0.0
        self._has_jobs = asyncio.Event()
        self._has_new_frame = asyncio.Event()
        self._inbox = []
        self._poll_at = 0.0

    def submit(self, job):
        """A frame, or None for a local write."""
        self._jobs.append(job)
        self._last_job_at = self._loop.time()
        self._has_jobs.set()
        if job is not None:
            self._has_new_frame.set()

    async def write(self):
        while True:
            await asyncio.sleep(self._random.expovariate(WRITES_PER_OWNER_S))
            self.submit(None)

    async def run(self):
        while True:
            if self._pacer.tick_ends_at:
                await self._wait_for_tick()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(self._poll_at if self._inbox else None):
                    await self._has_jobs.wait()
            began_at = self._loop.time()
            await self._commit()
            now = self._loop.time()
            self._pacer.on_commit(began_at, now, now + self._clock_offset_s, is_write_waiting=bool(self._jobs))

    async def _wait_for_tick(self):
        frames = 0
        while (now := self._loop.time()) < self._pacer.tick_ends_at - ROUNDING_S:
            early_commit_at = self._pacer.early_commit_at(self._peer_changes_ready_at(now), has_own_writes=None in self._jobs)
            if early_commit_at <= now + ROUNDING_S:
                frames += self._jobs_from_peers()
                await self._commit(with_own_writes=False)
                self._pacer.note_commit(now, self._loop.time())
                continue
            self._has_new_frame.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(early_commit_at, self._pacer.tick_ends_at)):
                    await self._has_new_frame.wait()
        self._pacer.on_tick_end(self._last_job_at, frames + self._jobs_from_peers())

    def _jobs_from_peers(self):
        return sum(job is not None for job in self._jobs)

    def _peer_changes_ready_at(self, now):
        if self._jobs_from_peers():
            return now
        return max(self._poll_at, now) if self._inbox else inf

    async def _commit(self, *, with_own_writes=True):
        jobs = [job for job in self._jobs if with_own_writes or job is not None]
        self._jobs = [job for job in self._jobs if job not in jobs]
        if not self._jobs:
            self._has_jobs.clear()
        change = Change(self._loop.time(), [sibling.sent for sibling in self.siblings])
        received = dict(self.received)
        for frame in filter(None, jobs):
            received[frame.sender] = frame.commit
            self._inbox += frame.changes
        positions = [received if sibling is self else sibling.received for sibling in self.siblings]
        ready = [waiting for waiting in self._inbox if has_causes(waiting, positions)]
        await asyncio.sleep(self._commit_s + self._random.uniform(-COMMIT_JITTER_S, COMMIT_JITTER_S))
        self.received = received
        self._poll_at = self._loop.time() + POLL_S
        self._inbox = [waiting for waiting in self._inbox if waiting not in ready]
        if change.written_at > WARM_UP_S:
            self.commits += 1
            self.lags_s += [self._loop.time() - applied.written_at for applied in ready]
        if None in jobs:
            self.sent += 1
            for peer in self.peers:
                self._loop.call_later(LINK_S, peer.submit, Frame(self.number, self.sent, [change]))


def has_causes(change, positions):
    return all(received.get(sender, 0) >= commit for received in positions for sender, commit in enumerate(change.causes))


async def replicate(owners_per_region, writing_regions, commit_s, random):
    regions = []
    for _ in range(2):
        offset_s = random.random()
        skews_s = [random.uniform(-CLOCK_SKEW_S, CLOCK_SKEW_S) for _ in range(owners_per_region)]
        regions.append([Owner(number, offset_s + skew_s, commit_s, random) for number, skew_s in enumerate(skews_s)])
    tasks = []
    for own, other in (regions, regions[::-1]):
        for owner in own:
            owner.siblings = own
            owner.peers = other
            tasks.append(asyncio.create_task(owner.run()))
    for region in regions[:writing_regions]:
        tasks += [asyncio.create_task(owner.write()) for owner in region]
    await asyncio.sleep(WARM_UP_S + SECONDS)
    for task in tasks:
        task.cancel()
    return [*regions[0], *regions[1]]


def simulate(owners_per_region, writing_regions, commit_s, seed):
    """Returns the p99 of the lag without the link, and the most commits that an owner made in a tick, on average."""
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        owners = runner.run(replicate(owners_per_region, writing_regions, commit_s, Random(seed)))
    lags_s = sorted(lag_s for owner in owners for lag_s in owner.lags_s)
    ticks = SECONDS / TICK_S + 1
    return lags_s[len(lags_s) * 99 // 100] - LINK_S, max(owner.commits for owner in owners) / ticks


@pytest.mark.parametrize("owners_per_region", [1, 2, 6])
@pytest.mark.parametrize("writing_regions", [1, 2])
@pytest.mark.parametrize("seed", range(3))
def test_an_owner_with_time_to_spare_applies_changes_before_its_tick_ends(owners_per_region, writing_regions, seed):
    lag_s, _ = simulate(owners_per_region, writing_regions, SHORT_COMMIT_S, seed)
    assert lag_s < TICK_S


@pytest.mark.parametrize("owners_per_region", [1, 2, 6])
@pytest.mark.parametrize("writing_regions", [1, 2])
@pytest.mark.parametrize("seed", range(3))
def test_at_a_busy_owner_a_change_waits_for_one_tick_and_adds_no_commit(owners_per_region, writing_regions, seed):
    lag_s, commits_per_tick = simulate(owners_per_region, writing_regions, LONG_COMMIT_S, seed)
    work_s = 2 * (LONG_COMMIT_S + COMMIT_JITTER_S)
    uncertainty_s = 2 * (COMMIT_JITTER_S + CLOCK_SKEW_S)
    assert lag_s <= work_s + TICK_S + uncertainty_s
    assert commits_per_tick <= 1
