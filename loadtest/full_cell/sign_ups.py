"""Loads the directory as the other cells would. A turn does not need it, but a new user does."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from time import monotonic

from loadtest.documents.fleet import Client
from loadtest.users.deliveries import Delivered

VISIT_S = 600.0
"""The worst case: a user is active for this long, and is then replaced by one who has never been seen."""


async def sign_up(apis: Sequence[str], users_per_cell: int, seconds: float) -> Delivered:
    """Place new users in the cells with these APIs."""
    rate = len(apis) * users_per_cell / VISIT_S
    clients = [Client(address) for address in apis]
    delays_s: list[float] = []

    async def place(number: int, due: float) -> None:
        with suppress(RuntimeError):  # it counts as missing
            await clients[number % len(clients)].call("PUT", f"users/newcomer-{number}/cell", {})
            delays_s.append(monotonic() - due)

    start = monotonic()
    count = max(round(rate * seconds), 1)
    async with asyncio.TaskGroup() as placements:
        for number in range(count):
            due = start + number / rate
            await asyncio.sleep(due - monotonic())
            placements.create_task(place(number, due))
        await asyncio.sleep(start + seconds - monotonic())
    for client in clients:
        client.close()
    return Delivered(sorted(delays_s), count - len(delays_s), [])
