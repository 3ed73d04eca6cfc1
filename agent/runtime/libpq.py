"""Adapts libpq connection strings to the mesh."""

import itertools

from psycopg.conninfo import conninfo_to_dict, make_conninfo

from agent.runtime import outbound


def through_mesh(dsn: str) -> str:
    """Redirect hosts that have a sidecar to local mTLS tunnels. Blocks, so it must not run on the event loop."""
    options = conninfo_to_dict(dsn)
    hosts, ports, fixed = (str(options.get(name) or "").split(",") for name in ("host", "port", "hostaddr"))
    if len(ports) == 1:
        ports *= max(len(hosts), len(fixed))
    addresses: list[str] = []
    numbers: list[str] = []
    changed = False
    for host, port, address in itertools.zip_longest(hosts, ports, fixed, fillvalue=""):
        name = address or host
        target = name, int(port) if port.isdecimal() else 5432
        is_socket = name[:1] in ("", "/", "@")
        local = target if is_socket else outbound.address_blocking(*target)
        if local == target:
            addresses.append(address)
            numbers.append(port)
        else:
            addresses.append(local[0])  # `host` stays, for certificate checks
            numbers.append(str(local[1]))
            changed = True
    return make_conninfo(dsn, hostaddr=",".join(addresses), port=",".join(numbers)) if changed else dsn
