"""Coordinator stores under broken connections, lost responses, and paused or killed candidates."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.etcd import EtcdStore
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, Store, StoreError, StoreUnavailable
from tests.harness.coordinator.candidate import BEATS, LEADER_KEY
from tests.harness.coordinator.etcd import BINARY, MISSING, Etcd
from tests.harness.coordinator.store import Backend, Group, RealEtcd
from tests.harness.state.sidecar import LossyRelay
from tests.harness.wait import until

pytestmark = pytest.mark.xdist_group("coordinator_store")


@pytest.fixture(scope="module", params=[Group, RealEtcd], ids=lambda backend: backend.name)
def running(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with request.param() as backend:
        yield backend


@pytest.fixture
def backend(running: Backend) -> Backend:
    running.fresh()
    return running


async def revision_of(store: Store, key: str) -> int:
    """An existing key's revision, waiting out any election in the store."""
    while True:
        try:
            entry = await store.get(key)
        except StoreUnavailable:
            await asyncio.sleep(0.01)
            continue
        assert entry is not None
        return entry.revision


async def settled(store: Store, key: str, value: bytes, revision: int) -> bool:
    """Write if the key is at that revision, retrying lost responses. Returns whether the value is now stored."""
    while True:
        try:
            await store.commit({key: value}, expect={key: revision})
            return True
        except StoreError as error:
            if isinstance(error, OutcomeUnknown):
                await asyncio.sleep(0.01)
            with suppress(StoreUnavailable):
                entry = await store.get(key)
                if entry is not None and entry.revision != revision:
                    return entry.value == value


def test_nothing_is_done_twice_while_connections_break(backend: Backend) -> None:
    async def test(wire: LossyRelay) -> None:
        store = backend.store(wire.address)
        revision = 0
        for number in range(40):
            if number % 8 == 3:
                wire.lose_answers = 1
            if number % 8 == 5:
                wire.lose_requests = 1
            if number % 8 == 7:
                await asyncio.to_thread(wire.cut)
            assert await settled(store, "n", b"%d" % number, revision)
            entry = await store.get("n")
            assert entry is not None and entry.value == b"%d" % number
            revision = entry.revision
        assert wire.lost >= 8
        await store.close()

    with LossyRelay(backend.place) as wire:
        asyncio.run(asyncio.wait_for(test(wire), 60))


@pytest.mark.slow
def test_store_fails_over_to_another_agent() -> None:
    async def test(state: Group, gone: LossyRelay) -> None:
        store = state.stores(gone.address, state.place)
        assert await settled(store, "x", b"1", 0)
        revision = await revision_of(store, "x")
        await asyncio.to_thread(gone.close)
        assert await settled(store, "x", b"2", revision)
        assert await revision_of(store, "x") > revision
        await store.close()

    with Group() as state, LossyRelay(state.place) as gone:
        state.fresh()
        asyncio.run(asyncio.wait_for(test(state, gone), 60))


def test_etcd_authentication(tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("open sesame\n")
    place: dict[str, Any] = {"kind": "etcd", "user": "root", "timeout": 2.0}

    async def test(etcd: Etcd) -> None:
        wrong = EtcdStore(CoordinatorStore(endpoints=tuple(etcd.urls), **place))
        with pytest.raises(StoreUnavailable, match="rejected the user root"):
            await wrong.get("x")
        store = EtcdStore(CoordinatorStore(endpoints=tuple(etcd.urls), password_file=str(secret), **place))
        revision = await store.commit({"x": b"1"})
        term = await store.campaign("chief", "a")
        store._gateway._token = "forgotten.1"  # as after a restart of etcd
        assert await store.commit({"x": b"2"}, expect={"x": revision}, term=term) > revision
        await term.resign()
        await asyncio.gather(store.close(), wrong.close())

    if BINARY is None:
        pytest.skip(MISSING)
    with Etcd() as etcd:
        etcd.post("/v3/auth/user/add", {"name": "root", "password": "open sesame"})
        etcd.post("/v3/auth/role/add", {"name": "root"})
        etcd.post("/v3/auth/user/grant", {"user": "root", "role": "root"})
        etcd.post("/v3/auth/enable", {})
        asyncio.run(asyncio.wait_for(test(etcd), 60))


@pytest.mark.slow
def test_one_member_of_three_may_stop_at_any_time() -> None:
    async def test(etcd: Etcd) -> None:
        store = EtcdStore(CoordinatorStore(kind="etcd", endpoints=tuple(etcd.urls), timeout=6.0))
        term = await store.campaign("chief", "a")
        await store.commit({"x": b"0"}, term=term)
        for number, kind in ((0, signal.SIGSTOP), (1, signal.SIGKILL)):
            etcd.signal(number, kind)
            assert await settled(store, "x", b"%d" % (number + 1), await revision_of(store, "x"))
            if kind == signal.SIGSTOP:
                etcd.signal(number, signal.SIGCONT)
        await store.close()

    if BINARY is None:
        pytest.skip(MISSING)
    with Etcd(3) as etcd:
        asyncio.run(asyncio.wait_for(test(etcd), 90))


@pytest.mark.slow
def test_one_candidate_leads_and_old_leaders_are_fenced(backend: Backend) -> None:
    processes = {
        name: subprocess.Popen(
            [sys.executable, "-m", "tests.harness.coordinator.candidate", name, *backend.words(2.0)], stderr=subprocess.DEVNULL
        )
        for name in "abc"
    }

    async def test() -> None:
        store = backend.store()
        beats: list[tuple[int, str]] = []

        async def read_beats() -> None:
            """Keep `beats` equal to all writes so far, in the order of their commits."""
            while True:
                entries, _ = await store.list(BEATS)
                written = [entry.value.decode().split() for entry in sorted(entries, key=lambda entry: entry.revision)]
                beats[:] = [(int(number), name) for number, name in written]
                await asyncio.sleep(0.05)

        async def another(than: set[str]) -> str:
            """Wait until another candidate leads and writes."""
            await until(lambda: beats and beats[-1][1] not in than)
            assert (await store.leader(LEADER_KEY))[0] == beats[-1][1]
            return beats[-1][1]

        reading = asyncio.create_task(read_beats())
        first = await another(set())
        processes[first].send_signal(signal.SIGSTOP)
        second = await another({first})
        processes[first].send_signal(signal.SIGCONT)
        processes[second].kill()
        third = await another({second})
        count = len(beats)
        await until(lambda: len(beats) > count + 50)  # both of those that are left have had their chance
        reading.cancel()
        assert [number for number, _ in beats] == sorted(number for number, _ in beats)
        assert len(set(beats)) == len({number for number, _ in beats}) == 3 and beats[-1][1] == third
        await store.close()

    try:
        asyncio.run(asyncio.wait_for(test(), 90))
    finally:
        for process in processes.values():
            process.kill()
            process.wait(60)
