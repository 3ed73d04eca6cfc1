"""Finds this machine's reachable addresses."""

import socket


def own_places(host: str, port: int) -> set[tuple[str, int]]:
    """Return every (address, port) at which this machine can reach a listener on `host`."""
    addresses = {(host, port)}
    if host in ("0.0.0.0", "::"):
        import psutil  # about 1 MiB, which loopback listeners do not need

        families = (socket.AF_INET,) if host == "0.0.0.0" else (socket.AF_INET, socket.AF_INET6)
        for rows in psutil.net_if_addrs().values():
            addresses.update((row.address.partition("%")[0], port) for row in rows if row.family in families)
    if host in ("127.0.0.1", "::1", "0.0.0.0", "::"):
        addresses.add(("localhost", port))
    return addresses
