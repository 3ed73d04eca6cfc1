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
    addresses, numbers, changed = [], [], False
    for host, port, address in itertools.zip_longest(hosts, ports, fixed, fillvalue=""):
        target = address or host, int(port) if port.isdecimal() else 5432
        local = outbound.address_blocking(*target) if target[0][:1] not in ("", "/", "@") else target
        changed |= local != target
        addresses.append(address if local == target else local[0])  # `host` stays, for certificate checks
        numbers.append(port if local == target else str(local[1]))
    return make_conninfo(dsn, hostaddr=",".join(addresses), port=",".join(numbers)) if changed else dsn
