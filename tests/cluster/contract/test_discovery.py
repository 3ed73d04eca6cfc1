"""The discovery source contract: return addresses, fail with OSError or ValueError, and recover."""

import asyncio
import ipaddress
import os
from pathlib import Path
from typing import Any

import pytest

from agent.cluster.discovery import FIND_TIMEOUT_S, Source, sources
from agent.cluster.discovery.mdns import Mdns
from agent.cluster.discovery.sources import AddressFile, DnsHost, StaticSeeds
from agent.cluster.discovery.srv import DnsSrv
from agent.core.host_port import Place
from tests.cluster.contract.transports import run
from tests.harness.net.dns import NameServer
from tests.harness.wait import until

EXPECTED: Place = ("127.0.0.1", 7946)
MINE = f"{os.getpid()}"
"""Other test processes also receive multicast DNS, so names include the process id."""


class Case:
    """A source, with methods that break and repair its backend."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.source: Source

    async def start(self) -> None:
        """Start the backend."""

    def break_it(self) -> None:
        """Make lookups fail."""

    def mend(self) -> None:
        """Make lookups succeed again."""

    async def stop(self) -> None:
        """Release resources."""


class FileCase(Case):
    async def start(self) -> None:
        self.path = self.folder / "members"
        self.mend()
        self.source = AddressFile(str(self.path), 7946)

    def mend(self) -> None:
        self.path.write_text("# members\n127.0.0.1  # the first\n\n127.0.0.1:7946\n")

    def break_it(self) -> None:
        self.path.unlink()


class ResolverCase(Case):
    """Uses the system resolver, which the test replaces to inject failures."""

    real: Any = None

    def break_it(self) -> None:
        async def fail(*_: Any, **__: Any) -> Any:
            raise OSError("no answer")

        self.real, self.module.resolve = self.module.resolve, fail

    def mend(self) -> None:
        self.module.resolve = self.real

    module: Any = sources


class StaticCase(ResolverCase):
    async def start(self) -> None:
        self.source = StaticSeeds(("127.0.0.1:7946", "127.0.0.1"), 7946)


class DnsCase(ResolverCase):
    async def start(self) -> None:
        self.source = DnsHost("127.0.0.1", 7946)


class SrvCase(Case):
    async def start(self) -> None:
        self.server = await NameServer().start()
        self.server.records["_pilotfish._tcp.fish.test"] = ["0 0 7946 127.0.0.1.", "5 9 7946 127.0.0.1."]
        self.source = DnsSrv("_pilotfish._tcp.fish.test", nameservers=("127.0.0.1",), port=self.server.port)

    def break_it(self) -> None:
        self.server.failing = True

    def mend(self) -> None:
        self.server.failing = False

    async def stop(self) -> None:
        self.server.close()


class MdnsCase(Case):
    async def start(self) -> None:
        self.other = Mdns(f"blue-{MINE}", f"other-{MINE}", EXPECTED, ("127.0.0.1",))
        self.green = Mdns(f"green-{MINE}", f"green-{MINE}", ("127.0.0.1", 9), ("127.0.0.1",))
        await self.other.find()
        await self.green.find()
        self.source = Mdns(f"blue-{MINE}", f"us-{MINE}", None, ("127.0.0.1",))

    def break_it(self) -> None:
        self.kept = self.source
        self.source = Mdns(f"blue-{MINE}", f"us-{MINE}", None, ("192.0.2.1",))

    def mend(self) -> None:
        self.source = self.kept

    async def stop(self) -> None:
        await self.other.close()
        await self.green.close()


CASES = [StaticCase, DnsCase, SrvCase, MdnsCase, FileCase]


@pytest.mark.parametrize("kind", CASES, ids=lambda kind: kind.__name__)
def test_source_resolves_fails_and_recovers(kind: type[Case], tmp_path: Path) -> None:
    async def work() -> None:
        case = kind(tmp_path)
        await case.start()
        assert case.source.name
        assert case.source.interval_s > 0
        found: tuple[Place, ...] = ()
        while not found:  # mDNS responses arrive asynchronously
            found = await case.source.find()
            await asyncio.sleep(0.01)
        assert found == (EXPECTED,)
        for host, port in found:
            ipaddress.ip_address(host)
            assert 0 < port < 65536
        assert await case.source.find() == found
        case.break_it()
        with pytest.raises((OSError, ValueError)):
            await case.source.find()
        with pytest.raises((OSError, ValueError)):
            await case.source.find()
        case.mend()
        assert await case.source.find() == found
        await case.source.close()
        await case.source.close()
        await case.stop()

    run(work)


@pytest.mark.parametrize("kind", CASES, ids=lambda kind: kind.__name__)
def test_unused_source_closes(kind: type[Case], tmp_path: Path) -> None:
    async def work() -> None:
        case = kind(tmp_path)
        await case.start()
        before = asyncio.all_tasks()
        await case.source.close()
        await case.stop()
        await until(lambda: asyncio.all_tasks() <= before, "closing to leave no task behind")

    run(work)


def test_changed_file_is_reread_and_errors_are_located(tmp_path: Path) -> None:
    async def work() -> None:
        path = tmp_path / "members"
        path.write_text("127.0.0.1:1\n[::1]:2\n")
        source = AddressFile(str(path), 7946)
        assert await source.find() == (("127.0.0.1", 1), ("::1", 2))
        fresh = tmp_path / "fresh"
        fresh.write_text("127.0.0.3")
        fresh.replace(path)
        assert await source.find() == (("127.0.0.3", 7946),)
        fresh.write_text("127.0.0.3\n127.0.0.1:no\n")
        fresh.replace(path)
        with pytest.raises(ValueError, match=r"line 2: found '127.0.0.1:no'"):
            await source.find()
        path.write_text("127.0.0.1\n" * 200_000)
        with pytest.raises(ValueError, match="at most 1048576 bytes"):
            await source.find()
        path.write_text("".join(f"127.0.{n >> 8}.{n & 255}\n" for n in range(5000)))
        with pytest.raises(ValueError, match="found 5000 addresses"):
            await source.find()

    run(work)


def test_one_seed_that_does_not_resolve_hides_no_other() -> None:
    async def work() -> None:
        source = StaticSeeds(("127.0.0.1:1", "no-such-host.invalid:2"), 7946)
        assert await source.find() == (("127.0.0.1", 1),)
        assert source.left_out.startswith("no-such-host.invalid: ")
        with pytest.raises(OSError, match=r".+"):
            await StaticSeeds(("no-such-host.invalid:2",), 7946).find()

    run(work)


def test_one_seed_whose_name_server_is_silent_hides_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        async def answer(host: str, port: int) -> set[Place]:
            if host == "silent.example":
                await asyncio.sleep(1000)
            return {(host, port)}

        monkeypatch.setattr(sources, "resolve", answer)
        monkeypatch.setattr(sources, "RESOLVE_TIMEOUT_S", 0.05)
        source = StaticSeeds(("silent.example:1", "127.0.0.1:2"), 7946)
        assert await source.find() == (("127.0.0.1", 2),)
        assert source.left_out == "silent.example: no name server answers"
        with pytest.raises(TimeoutError):
            await StaticSeeds(("silent.example:1",), 7946).find()

    assert sources.RESOLVE_TIMEOUT_S < FIND_TIMEOUT_S
    run(work)


def test_unresolved_name_in_a_file_is_skipped_and_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        path = tmp_path / "members"
        path.write_text("127.0.0.1:1\nlate.invalid:2\n")
        source = AddressFile(str(path), 7946)
        assert await source.find() == (("127.0.0.1", 1),)
        assert source.left_out.startswith("late.invalid: ")

        async def known(host: str, port: int) -> set[Place]:
            return {("127.0.0.9" if host == "late.invalid" else host, port)}

        monkeypatch.setattr(sources, "resolve", known)
        assert await source.find() == (("127.0.0.1", 1), ("127.0.0.9", 2))
        assert source.left_out == ""

    run(work)


def test_srv_changes_are_followed_and_missing_names_fail() -> None:
    async def work() -> None:
        server = await NameServer().start()
        source = DnsSrv("_x._tcp.fish.test", nameservers=("127.0.0.1",), port=server.port)
        with pytest.raises(OSError, match="NXDOMAIN"):
            await source.find()
        server.records["_x._tcp.fish.test"] = ["0 0 1 127.0.0.1.", "0 0 2 no-such-host.invalid."]
        assert await source.find() == (("127.0.0.1", 1),)
        server.records["_x._tcp.fish.test"] = ["0 0 2 no-such-host.invalid."]
        with pytest.raises(OSError, match=r".+"):
            await source.find()
        server.records["_x._tcp.fish.test"] = ["0 0 0 ."]
        assert await source.find() == ()
        server.close()

    run(work)


def test_a_member_that_says_goodbye_is_no_longer_found_by_mdns() -> None:
    async def work() -> None:
        other = Mdns(f"blue-{MINE}", f"other-{MINE}", EXPECTED, ("127.0.0.1",))
        source = Mdns(f"blue-{MINE}", f"us-{MINE}", ("127.0.0.1", 8), ("127.0.0.1",))
        await other.find()
        while EXPECTED not in await source.find():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await other.close()
        while EXPECTED in await source.find():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await source.close()

    run(work)
