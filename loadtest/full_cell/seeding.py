"""Stores the users' histories through the API of a cell with one owner, and keeps its databases for the runs."""

import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import uvloop

from loadtest.documents.fleet import Client
from loadtest.full_cell.fleet import BACKUP, HOME, CellFleet, Size
from loadtest.full_cell.generator import Generator, Share
from tests.across.compat.builds import Build

CATCH_UP_ATTEMPTS = 30
HISTORY = "15s"
"""In place of an hour, so that the imports leave the log before a run."""


def is_seeded(folder: Path, users: int, history: str) -> bool:
    """Return whether the folder has at least these users. Raises ValueError if it has anything else."""
    if not folder.exists() or not any(folder.iterdir()):
        return False
    marker = folder / history
    if not marker.exists() or int(marker.read_text()) < users:
        raise ValueError(f"{folder} does not have {users:,} users with a {history} history; name an empty folder")
    return True


def seed(build: Build, folder: Path, users: int, history: str) -> None:
    with CellFleet(build, Size(owners=1, clients=0, backups=1), documents={"history": HISTORY}) as fleet:
        uvloop.run(_store(fleet, Share(range(users), history, [fleet.api(HOME)], [], 0)))
        for agent in fleet.agents.values():
            agent.stop()
        for region, server in fleet.databases.items():
            server.query("VACUUM ANALYZE")
            server.query("CHECKPOINT")
            server.stop()
            shutil.copytree(server.data, folder / region)
    (folder / history).write_text(str(users))


async def _store(fleet: CellFleet, share: Share) -> None:
    async with AsyncExitStack() as stack:
        await Generator(stack, share).seed()
        backup = Client(fleet.api(BACKUP))
        stack.callback(backup.close)
        for _ in range(CATCH_UP_ATTEMPTS):
            try:
                await backup.catch_up()
            except RuntimeError:  # it may be minutes behind
                continue
            return
        await backup.catch_up()
