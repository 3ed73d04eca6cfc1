"""Measure the figures that size a cell: CPU time, WAL and stored bytes for each turn, in a home region and its backup.

The workload is that of `loadtest.cost.active_users`, through the SDK and then through the completions endpoint.
CPU time includes the idle load.
"""

import argparse
import asyncio
import gc
import os
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import uvloop

from agent.documents.storage.postgres import NAMESPACE
from loadtest.completions.chat_client import ChatClient
from loadtest.cost.active_users import HISTORY_S, WARM_UP_S
from loadtest.cost.systems import Pilotfish, ThroughEndpoint
from loadtest.cost.workload import KINDS, RolePlay
from loadtest.harness.processes import files_allowed
from loadtest.users.builds import THIS_BUILD, add_build_options, chosen_builds
from loadtest.users.deliveries import Delivered
from tests.harness.postgres.server import PostgresServer

EARLIER_MESSAGES = 200
LOG_TABLE = "partition_changes"


class SdkCell(Pilotfish):
    backup_regions = ("us",)


class EndpointCell(ThroughEndpoint):
    backup_regions = ("us",)


def wal_bytes(server: PostgresServer) -> int:
    return int(server.query("SELECT pg_current_wal_lsn() - '0/0'")[0][0])


def stored_bytes(server: PostgresServer) -> int:
    """Tables and indexes, without free space and without the log of changes, which is trimmed."""
    server.query("VACUUM FULL ANALYZE")
    sizes = "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables WHERE schemaname = %s AND relname != %s"
    return int(server.query(sizes, [NAMESPACE, LOG_TABLE])[0][0])


async def measure(cell: Pilotfish, options: argparse.Namespace) -> None:
    workload = RolePlay(cell)
    await workload.activate(options.active, EARLIER_MESSAGES)
    gc.freeze()  # a scan of the users would count as delay
    await workload.play(WARM_UP_S)
    await cell.deliveries.take()
    stored = {region: await asyncio.to_thread(stored_bytes, server) for region, server in cell.databases.items()}
    wal = {region: wal_bytes(server) for region, server in cell.databases.items()}
    cpu_s = cell.cpu_s()
    turns = await workload.play(options.seconds)
    results = await cell.deliveries.take_by_kind(KINDS)

    print(f"\n{cell.name}: {options.active} active users, {turns} turns")
    for kind, total_s in cell.cpu_s().items():
        print(f"  {kind}: {1000 * (total_s - cpu_s[kind]) / turns:.1f} ms of CPU per turn")
    for region, server in cell.databases.items():
        written = wal_bytes(server) - wal[region]
        added = await asyncio.to_thread(stored_bytes, server) - stored[region]
        print(f"  {region}: {written / turns / 1000:.1f} kB of WAL and {added / turns / 1000:.1f} kB stored per turn")
    for kind, result in results.items():
        delivered = Delivered.total([result])
        if delivered.problems or not delivered.is_complete:
            raise RuntimeError(f"{kind} were lost: {delivered}")
        print(f"  {kind}: p50 {delivered.percentile_ms(0.5):.0f} ms, p99 {delivered.percentile_ms(0.99):.0f} ms")
    await workload.check_storage()


async def measure_both(options: argparse.Namespace) -> None:
    build = chosen_builds(options)[THIS_BUILD]
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        await measure(SdkCell("SDK", stack, folder, build, owners=1, history_s=HISTORY_S), options)
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        client = await stack.enter_async_context(ChatClient())
        await measure(EndpointCell("Endpoint", stack, folder, build, client, history_s=HISTORY_S), options)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.cells.sizing", description=__doc__)
    parser.add_argument("--active", type=int, default=400, help="active users (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=60, help="the length of each measurement (default: %(default)s)")
    add_build_options(parser)
    options = parser.parse_args()
    files_allowed()
    print(f"Load average {os.getloadavg()[0]:.1f} before the run")
    uvloop.run(measure_both(options))


if __name__ == "__main__":
    main()
