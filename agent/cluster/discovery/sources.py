"""Discovery sources without extra dependencies: static seeds, DNS names and an address file."""

import asyncio
import os
import socket
from collections.abc import Sequence
from typing import Final

from agent.cluster.discovery import ordered, parse_place
from agent.core.host_port import Place

RESOLVE_INTERVAL_S: Final = 30.0
RESOLVE_TIMEOUT_S: Final = 8.0
"""Timeout per name. It is below `FIND_TIMEOUT_S`, so that one slow name does not fail the others."""
FILE_INTERVAL_S: Final = 1.0
FILE_BYTES_MAX: Final = 1024 * 1024


async def resolve(host: str, port: int) -> set[Place]:
    """Every address of a host, A and AAAA, by the system's resolver (so /etc/hosts and search domains count)."""
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return {(str(address[0]), port) for *_, address in found}


async def resolve_each(addresses: Sequence[Place]) -> tuple[set[Place], str]:
    """Resolve hosts independently, and return the addresses and a description of any failures. Raises the first error if all fail."""
    found: set[Place] = set()
    failed: dict[str, Exception] = {}

    async def resolve_one(host: str, port: int) -> None:
        try:
            async with asyncio.timeout(RESOLVE_TIMEOUT_S):
                found.update(await resolve(host, port))
        except TimeoutError:
            failed[host] = TimeoutError("no name server answers")
        except Exception as error:
            failed[host] = error

    await asyncio.gather(*(resolve_one(*address) for address in addresses))
    if failed and not found:
        raise next(iter(failed.values()))
    return found, "; ".join(f"{host}: {error}" for host, error in sorted(failed.items()))


class StaticSeeds:
    """Configured seed addresses. Names are resolved independently on each lookup."""

    def __init__(self, seeds: tuple[str, ...], default_port: int, interval_s: float = RESOLVE_INTERVAL_S) -> None:
        self.name = "static"
        self.left_out = ""
        self.interval_s = interval_s
        self._seeds = [parse_place(seed, default_port) for seed in seeds]

    async def find(self) -> tuple[Place, ...]:
        found, self.left_out = await resolve_each(self._seeds)
        return ordered(found)

    async def close(self) -> None:
        """Nothing to release."""


class DnsHost:
    """All addresses of one name, such as a headless service's in Kubernetes; members listen at `port`."""

    def __init__(self, host: str, port: int, interval_s: float = RESOLVE_INTERVAL_S) -> None:
        self.name = f"dns:{host}"
        self.left_out = ""
        self.interval_s = interval_s
        self._host = host
        self._port = port

    async def find(self) -> tuple[Place, ...]:
        return ordered(await resolve(self._host, self._port))

    async def close(self) -> None:
        """Nothing to release."""


class AddressFile:
    """A file with one address per line and ``#`` comments. It is reread when it changes, also by rename or symlink swap."""

    def __init__(self, path: str, default_port: int, interval_s: float = FILE_INTERVAL_S) -> None:
        self.name = f"file:{path}"
        self.left_out = ""
        self.interval_s = interval_s
        self._path = path
        self._port = default_port
        self._seen: tuple[int, ...] = ()
        self._addresses: tuple[Place, ...] = ()

    async def find(self) -> tuple[Place, ...]:
        stat = os.stat(self._path)
        seen = (stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns)
        if seen != self._seen:
            self._addresses = await self._resolved(self._read())
            self._seen = () if self.left_out else seen
        return self._addresses

    def _read(self) -> list[Place]:
        with open(self._path, "rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
        if len(content) > FILE_BYTES_MAX:
            raise ValueError(f"{self._path}: expected at most {FILE_BYTES_MAX} bytes")
        addresses = []
        for number, line in enumerate(content.decode(errors="replace").splitlines(), 1):
            text = line.partition("#")[0].strip()
            if text:
                try:
                    addresses.append(parse_place(text, self._port))
                except ValueError as error:
                    raise ValueError(f"{self._path}, line {number}: {error}") from None
        return addresses

    async def _resolved(self, addresses: list[Place]) -> tuple[Place, ...]:
        ordered(addresses)
        found, self.left_out = await resolve_each(addresses)
        return ordered(found)

    async def close(self) -> None:
        """Nothing to release."""
