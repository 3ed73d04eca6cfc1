"""Gives a chat such as `chats/ID` a home apart from its prefix's, so that it can follow a placed user.

The prefix's home *detaches* the chat: it stores a record under `ID/@PERSONA`, which is then a name like any other,
in the same partition. An ID without a slash, such as `main`, is the prefix of all personas' chats with that ID.
A cell without the record sends the chat's requests to the prefix's home. So that home must know all its
detached chats: a move of the prefix sends their records first, and a restored cell learns them all.
Once a prefix's copy has begun, neither cell gains a further one, since the move could overwrite or remove it.
"""

from functools import partial
from typing import Final

from agent.documents.crdt.editor import EditError
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.census import PAGE_S, pages_in
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.directory.tenancy import Role, Tenancy
from agent.roleplay.cells.names import key_of_chat, name_in

_DETACH: Final = Operation("cells.detached.add", str, bool)
_HAS_ANY: Final = Operation("cells.detached.exist", str, bool)
_LEARN: Final = Operation("cells.detached.learn", tuple[int, dict[str, Home]], bool)


async def has_detached_chats(cell: Cell, home: str, prefix: str, deadline: float) -> bool:
    """Ask a prefix's home whether other cells may store some of its chats."""
    return await cell.call_nearest(home, partition_of(prefix), _HAS_ANY, prefix, deadline)


async def send_detached_chats(cell: Cell, prefix: str, target: str) -> None:
    """Send the homes of a prefix's detached chats to its next home."""
    if not await records.load_has_detached(cell.service, prefix):
        return
    partition = partition_of(prefix)
    start = prefix.removesuffix("/") + "/"
    async for page in pages_in(cell, cell.name, partition, after=start):
        homes = {chat: home for chat, home in page.homes.items() if chat.startswith(start)}
        await cell.call(target, partition, _LEARN, (partition, homes), cell.now() + PAGE_S)
        if not page.last.startswith(start):
            return


class DetachedChats:
    """Handles the operations above."""

    def __init__(self, cell: Cell, homes: Homes) -> None:
        self._cell = cell
        self._homes = homes
        cell.forwarder.handle(_DETACH, self._detach_here)
        cell.forwarder.handle(_HAS_ANY, self._has_any_here)
        cell.forwarder.handle(_LEARN, self._learn_here)

    async def request(self, chat: str, timeout_s: float) -> None:
        """Have the home region detach a chat."""
        cell = self._cell
        await cell.call(cell.name, partition_of(chat), _DETACH, chat, cell.now() + timeout_s)
        await self._homes.await_record(chat, timeout_s)  # in a backup region

    async def _detach_here(self, chat: str, peer: str) -> bool:
        await self.detach(chat, Stage.SETTLED)
        return True

    async def detach(self, chat: str, stage: Stage) -> None:
        """Detach a chat whose prefix is in this stage. Only its move may pass another than SETTLED."""
        cell = self._cell
        cell.require_authority()
        await cell.commit(partition_of(chat), partial(self._detach, chat, stage))

    def _detach(self, chat: str, stage: Stage, replica: Replica) -> None:
        own = self._cell.name
        if records.read(replica, records.key_of(chat)) is not None:
            return
        prefix = records.read(replica, records.key_of(name_in(chat)))
        if prefix is None or prefix.home.cell != own or prefix.stage != stage:
            raise EditError("moving", f"{name_in(chat)} is moving to another cell")
        home = Home(prefix.home.epoch + 1, own)  # only the directory decides epoch 0
        records.store(replica, own, chat, Record(home))
        records.store_tenancy(replica, own, chat, Tenancy(Role.ITEM))

    async def _has_any_here(self, prefix: str, peer: str) -> bool:
        return await records.load_has_detached(self._cell.service, prefix)

    async def _learn_here(self, request: tuple[int, dict[str, Home]], peer: str) -> bool:
        partition, homes = request
        own = self._cell.name

        def store_missing(replica: Replica) -> list[str]:
            """Return the chats that this cell has served as part of their prefix."""
            strays = []
            for chat, home in homes.items():
                if home.cell == own or records.read(replica, records.key_of(chat)) is not None:
                    continue
                prefix = records.read(replica, records.key_of(name_in(chat)))
                if prefix is not None and prefix.home.cell == own and replica.load(key_of_chat(chat)).exists:
                    strays.append(chat)
                else:
                    records.store(replica, own, chat, Record(home))
            return strays

        needs = [Need(records.key_of(chat)) for chat in homes]
        for chat in await self._cell.commit(partition, store_missing, needs):
            await self._homes.return_strays(chat, homes[chat])
        return True
