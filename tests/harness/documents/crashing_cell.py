"""An agent that dies or pauses at a chosen transaction of a move. Use it as an AgentProcess wrapper, with a folder as its argument.

The file `CELL.crash` holds the number of transactions to complete first. While `CELL.STEP.pause` exists, that cell waits before that step.
"""

import asyncio
import os
import sys
from pathlib import Path


def main():
    sys.path.insert(0, os.getcwd())
    from agent.cli.main import main
    from agent.roleplay.cells.cell import Cell
    from agent.roleplay.cells.moves.target import MoveTarget
    from agent.roleplay.cells.routing.gathering import Gathering

    folder = Path(sys.argv[1])
    commit = Cell.commit

    async def commit_and_crash(cell, partition, job, needs=None):
        result = await commit(cell, partition, job, needs)
        countdown = folder / f"{cell.name}.crash"
        module = getattr(job, "func", job).__module__.rpartition(".")[2]
        if module in ("source", "target", "removal") and countdown.exists():
            left = int(countdown.read_text()) - 1
            if not left:
                countdown.unlink()
                os._exit(9)
            countdown.write_text(str(left))
        return result

    def pausing(component, step):
        handle = getattr(component, f"_{step}")

        async def pause_and_handle(target, query, peer):
            flag = folder / f"{target._cell.name}.{step}.pause"
            while flag.exists():
                flag.with_suffix(".reached").touch()
                await asyncio.sleep(0.02)
            return await handle(target, query, peer)

        return pause_and_handle

    Cell.commit = commit_and_crash
    for step in ("install", "seal", "activate"):
        setattr(MoveTarget, f"_{step}", pausing(MoveTarget, step))
    Gathering._gather_here = pausing(Gathering, "gather_here")
    return main(sys.argv[sys.argv.index("-m") + 2 :])


if __name__ == "__main__":
    sys.exit(main())
