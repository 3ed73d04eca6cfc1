"""Measure a large directory beside one of 1,000 users: its disk, its owner's memory, and the first lookup of a user.

The agent stores one record, and SQL copies its rows for the other users. Each lookup names a user that the owner has not cached.
"""

import argparse
import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from hashlib import md5
from random import Random
from statistics import median, quantiles

import psutil

from agent.documents.keys import PREFIXES
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.storage.batches import name_hash
from agent.documents.storage.postgres import NAMESPACE
from agent.roleplay.cells.directory import records
from loadtest.cells.fleet import CellFleet
from loadtest.documents.fleet import Client
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds

SMALL = 1000
LOOKUPS = 900
TEMPLATE = "template"
_USERS = f"""
    (SELECT number, part, (%(prefixes)s::text[])[part + 1] || name AS id
     FROM generate_series(1, %(count)s) AS number, md5(number::text) AS name, mod(crc32(name::bytea), {PARTITIONS}) AS part) AS users
"""
_FILL = (
    f"""INSERT INTO {NAMESPACE}.partition_documents
        SELECT users.part, collection, users.id, number, stored, conflicts, size, events, version, summary
        FROM {NAMESPACE}.partition_documents AS template, {_USERS} WHERE template.id = %(template)s ORDER BY 1, 3""",
    f"""INSERT INTO {NAMESPACE}.partition_entries
        SELECT users.part, collection, users.id, origin, sequence, item, hashtextextended(users.id, 0), event, stamp, subject, data
        FROM {NAMESPACE}.partition_entries AS template, {_USERS} WHERE template.document = %(template)s ORDER BY 1, 3""",
)
_SET_HASH = f"UPDATE {NAMESPACE}.partition_entries SET log = %s WHERE part = %s AND collection = %s AND document = %s"


def fill(fleet: CellFleet, count: int) -> int:
    """Returns the bytes that the users' rows and indexes take."""
    server = fleet.servers["eu"]
    fleet.client("eu").place_user(TEMPLATE)
    size = "SELECT pg_database_size(current_database())"
    ((before,),) = server.query(size)
    for statement in _FILL:
        server.query(statement, {"prefixes": list(PREFIXES), "count": count, "template": records.key_of(TEMPLATE).id})
    with server.connect() as connection:  # SQL cannot compute the hash by which the agent finds a document's entries
        for key in map(records.key_of, sample(count)):
            connection.execute(_SET_HASH, (name_hash(key), key.partition, *key))
    server.query("VACUUM ANALYZE")
    server.query("CHECKPOINT")
    return int(server.query(size)[0][0] - before)


def sample(count: int) -> Iterator[str]:
    for number in Random(1).sample(range(1, count + 1), LOOKUPS):
        yield md5(str(number).encode(), usedforsecurity=False).hexdigest()


async def look_up(fleets: dict[int, CellFleet]) -> dict[int, list[float]]:
    """Milliseconds, by the directory's size. The directories take turns."""
    clients = {count: (Client(fleet.api("eu")), sample(count)) for count, fleet in fleets.items()}
    delays: dict[int, list[float]] = {count: [] for count in fleets}
    for _ in range(LOOKUPS):
        for count, (client, users) in clients.items():
            path = f"users/{next(users)}/cell"
            began = time.perf_counter()
            await client.call("GET", path)
            delays[count].append(1000 * (time.perf_counter() - began))
    return delays


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.cells.directory", description=__doc__)
    parser.add_argument("--users", type=int, default=10_000_000, help="users in the large directory (default: %(default)s)")
    parser.add_argument("--pause", action="store_true", help="wait for Enter after filling the directory, which takes minutes")
    add_build_options(parser)
    options = parser.parse_args()
    build = chosen_builds(options)[THIS_BUILD]
    with ExitStack() as stack:
        fleets = {count: stack.enter_context(CellFleet(build, "eu")) for count in (SMALL, options.users)}
        sizes = {count: fill(fleet, count) for count, fleet in fleets.items()}
        if options.pause:
            input("The directory is full. Press Enter once the machine is idle.\n")
        print(f"Load average {os.getloadavg()[0]:.1f}\n")
        print("| Users | Disk, MB | Owner's memory, MiB | Lookup p50, ms | p99 |\n|---|---|---|---|---|")
        for count, delays in asyncio.run(look_up(fleets)).items():
            memory = psutil.Process(fleets[count].agents["eu"].pid).memory_info().rss / 2**20
            print(f"| {count:,} | {sizes[count] / 1e6:,.0f} | {memory:.0f} | {median(delays):.2f} | {quantiles(delays, n=100)[98]:.2f} |")


if __name__ == "__main__":
    main()
