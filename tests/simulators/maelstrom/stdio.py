"""A node on standard input and output."""

import asyncio
import json
import sys
import threading
from typing import Any

from tests.simulators.maelstrom.node import Node


def serve() -> int:
    """Serve until standard input ends."""
    return asyncio.run(_serve())


async def _serve() -> int:
    loop = asyncio.get_running_loop()
    inbox: asyncio.Queue[bytes] = asyncio.Queue()

    def read() -> None:
        for line in sys.stdin.buffer:
            loop.call_soon_threadsafe(inbox.put_nowait, line)
        loop.call_soon_threadsafe(inbox.put_nowait, b"")

    # A thread can read regular files, which an event loop cannot poll. As a daemon, it does not delay exit.
    threading.Thread(target=read, daemon=True).start()
    lines: list[bytes] = []
    node = Node(lambda message: lines.append(json.dumps(message, separators=(",", ":")).encode() + b"\n"))
    timer: asyncio.TimerHandle | None = None

    def step(message: dict[str, Any] | None) -> None:
        nonlocal timer
        if message is not None:
            node.take(message)
        node.wake()
        if lines:
            # Maelstrom reads continuously, so this does not block for long.
            sys.stdout.buffer.write(b"".join(lines))
            sys.stdout.buffer.flush()
            lines.clear()
        if timer is not None:
            timer.cancel()
        due = node.next_wake()
        # The loop and the node share the monotonic clock.
        timer = loop.call_at(due, step, None) if due != float("inf") else None

    while line := await inbox.get():
        try:
            message = json.loads(line)
        except ValueError as error:
            print(f"{node.name}: invalid JSON: {error}", file=sys.stderr)
            continue
        step(message)
    return 0
