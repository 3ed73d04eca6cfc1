"""A node on standard input and output."""

import asyncio
import json
import sys
import threading
from typing import Any

from agent.cli.maelstrom.node import Node


def serve() -> int:
    """Until standard input ends."""
    return asyncio.run(_serve())


async def _serve() -> int:
    loop = asyncio.get_running_loop()
    asked: asyncio.Queue[bytes] = asyncio.Queue()

    def read() -> None:
        for line in sys.stdin.buffer:
            loop.call_soon_threadsafe(asked.put_nowait, line)
        loop.call_soon_threadsafe(asked.put_nowait, b"")

    # A thread reads from files too, which an event loop cannot wait for; as a daemon it holds up no interrupt.
    threading.Thread(target=read, daemon=True).start()
    lines: list[bytes] = []
    node = Node(lambda message: lines.append(json.dumps(message, separators=(",", ":")).encode() + b"\n"))
    timer: asyncio.TimerHandle | None = None

    def turn(message: dict[str, Any] | None) -> None:
        nonlocal timer
        if message is not None:
            node.take(message)
        node.wake()
        if lines:
            # Maelstrom reads all the time: this does not block for long.
            sys.stdout.buffer.write(b"".join(lines))
            sys.stdout.buffer.flush()
            lines.clear()
        if timer is not None:
            timer.cancel()
        due = node.next_wake()
        # The loop's clock is the monotonic one that the node has too.
        timer = loop.call_at(due, turn, None) if due != float("inf") else None

    while line := await asked.get():
        try:
            message = json.loads(line)
        except ValueError as error:
            print(f"{node.name}: invalid JSON: {error}", file=sys.stderr)
            continue
        turn(message)
    return 0
