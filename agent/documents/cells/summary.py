"""The document in which a cell keeps what it knows about a whole partition. An application may add fields."""

from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder

from agent.documents.crdt.editor import Editor
from agent.documents.keys import PREFIXES, DocumentKey
from agent.documents.replica import Replica, Write
from agent.documents.service import DocumentService
from agent.documents.stored_names import InternalCollection


class StoreSummary(Struct, frozen=True, kw_only=True):
    met: tuple[str, frozenset[str]] = ("", frozenset())
    """In the first partition: a store's ID, and the cells that it has met. See `started`."""
    births: list[tuple[str, float]] = []
    """In the first partition: when each cell's first store was created. See `births`."""


_decode: Final = Decoder(StoreSummary).decode


def summary_key(partition: int) -> DocumentKey:
    return DocumentKey(InternalCollection.CELLS, PREFIXES[partition])


async def load_summary(service: DocumentService, partition: int) -> StoreSummary:
    rendered, _, _ = await service.read(summary_key(partition))
    return _decode(rendered.value or b"{}")


def set_summary(replica: Replica, partition: int, field: str, value: object) -> None:
    replica.write(summary_key(partition), Write(partial(Editor.set, path=(field,), value=value)))
