"""A LangGraph store whose items are documents."""

import asyncio
import json
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field, is_dataclass
from datetime import UTC, date, datetime
from datetime import time as time_of_day
from enum import Enum
from itertools import takewhile
from typing import Any
from uuid import UUID
from weakref import WeakKeyDictionary

from langgraph.config import get_stream_writer
from langgraph.store.base import BaseStore, GetOp, Item, ListNamespacesOp, MatchCondition, Op, PutOp, Result, SearchItem, SearchOp

from pilotfish.adapters.graph_cache import ItemCache, StoredItem
from pilotfish.adapters.graph_filters import matches
from pilotfish.adapters.graph_ids import document_id, id_prefix
from pilotfish.adapters.graph_ranking import rank
from pilotfish.sync import Sidecar
from pilotfish.update import Update

Namespace = tuple[str, ...]


@dataclass
class _Run:
    started_at: float
    """When it first used the store."""
    deleted: set[str] = field(default_factory=set)
    """The documents that it has deleted itself, and so may write again."""


class PilotfishStore(BaseStore):
    """Works in blocking and asynchronous graphs. It ranks by words instead of embeddings, and has no TTLs.

    Export and erasure must know whose an item is, so it needs one of two arguments. `user_at` is the position of the user's ID in
    a namespace, which also stores the items in that user's cell. Or `user_of` returns their user, and leaves them where they are.
    A write raises Conflict if a deletion or an erasure has overtaken its graph's run, or a job's Unix time `started_at`.
    """

    def __init__(
        self,
        sidecar: Sidecar,
        collection: str = "langgraph",
        *,
        user_of: Callable[[Namespace], str] | None = None,
        user_at: int | None = None,
        started_at: float | None = None,
    ) -> None:
        if not isinstance(sidecar, Sidecar):
            raise TypeError("sidecar: expected a blocking Sidecar, also for asynchronous graphs")
        if user_at is None and user_of is None:
            raise TypeError('expected `user_at` or `user_of`: user_at=0 for namespaces like (USER, "facts"), or 1 for ("facts", USER)')
        if user_at is not None and user_at < 0:
            raise ValueError(f"user_at: found {user_at}, expected a position counted from the start")
        self._documents = sidecar.documents
        self._collection = collection
        self._user_of = user_of
        self._user_at = user_at or 0
        self._cache = ItemCache(self._documents, collection)
        self._started_at = started_at
        self._runs: WeakKeyDictionary[object, _Run] = WeakKeyDictionary()

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """As in LangGraph's own stores, the reads of a batch do not see its writes. Each write is atomic, but the batch is not."""
        operations = list(ops)
        writes = {(op.namespace, op.key): _encode(op) for op in operations if isinstance(op, PutOp)}
        run = self._current_run()
        results = list(map(self._read, operations))
        for namespace, key in sorted(writes, key=lambda name: writes[name] is None):  # deletions last, so a refused move keeps its item
            self._write(namespace, key, writes[namespace, key], run)
        return results

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        return await asyncio.to_thread(self.batch, list(ops))

    def _read(self, op: Op) -> Result:
        if isinstance(op, GetOp):
            return self._get(op.namespace, op.key)
        if isinstance(op, SearchOp):
            return self._search(op)
        if isinstance(op, ListNamespacesOp):
            return self._list_namespaces(op)
        if isinstance(op, PutOp):
            return None
        raise ValueError(f"unknown operation: {type(op).__name__}")

    def _current_run(self) -> _Run:
        """All nodes of a graph's run share a stream writer, which ends with the run. Outside a graph, each batch is a run."""
        new = _Run(self._started_at or time.time())
        try:
            return self._runs.setdefault(get_stream_writer(), new)
        except RuntimeError, KeyError:
            return new

    def _stored(self, namespace: Namespace) -> Namespace:
        """The labels of the document's ID, whose first one decides its owner and its cell."""
        return (namespace[self._user_at], *namespace) if 0 < self._user_at < len(namespace) else namespace

    def _items(self, prefix: Namespace) -> list[StoredItem]:
        if len(prefix) > self._user_at:
            return self._cache.items(id_prefix(self._stored(prefix)))
        return [item for item in self._cache.items("") if item.namespace[: len(prefix)] == prefix]

    def _get(self, namespace: Namespace, key: str) -> Item | None:
        snapshot = self._documents.document(self._collection, document_id(self._stored(namespace), key)).get()
        return None if snapshot is None or snapshot.value is None else Item(**_item_fields(snapshot.value["item"]))

    def _write(self, namespace: Namespace, key: str, value: str | None, run: _Run) -> None:
        now = time.time()
        name = document_id(self._stored(namespace), key)
        document = self._documents.document(self._collection, name, started_at=None if name in run.deleted else run.started_at)
        if value is None:
            document.delete()
            run.deleted.add(name)
            return
        former = self._get(namespace, key)
        created_at = now if former is None else former.created_at.timestamp()
        item = {"namespace": namespace, "key": key, "value": value, "created_at": created_at, "updated_at": now}
        user = "" if self._user_of is None else self._user_of(namespace)
        document.update(Update().set("item", item), subject=user)  # one register, so that concurrent values never mix

    def _search(self, op: SearchOp) -> list[SearchItem]:
        """The best matches of `query` come first. Without one, the last written do, as in LangGraph's durable stores."""
        items = self._items(op.namespace_prefix)
        found = [item for item in items if matches(item.value, op.filter or {})]
        found.sort(key=lambda item: (-item.fields["updated_at"], item.namespace, item.fields["key"]))
        page = slice(op.offset, op.offset + op.limit)
        if not op.query:
            return [SearchItem(**_item_fields(item.fields)) for item in found[page]]
        ranked = rank(op.query, [item.terms for item in found])
        return [SearchItem(**_item_fields(found[index].fields), score=score) for index, score in ranked[page]]

    def _list_namespaces(self, op: ListNamespacesOp) -> list[Namespace]:
        conditions = op.match_conditions or ()
        pattern = next((condition.path for condition in conditions if condition.match_type == "prefix"), ())
        prefix = tuple(takewhile(lambda label: label != "*", pattern))
        namespaces = {item.namespace for item in self._items(prefix)}
        found = {namespace[: op.max_depth] for namespace in namespaces if all(_fits(namespace, condition) for condition in conditions)}
        return sorted(found)[op.offset : op.offset + op.limit]


def _encode(op: PutOp) -> str | None:
    if op.ttl is not None or op.index:
        raise NotImplementedError("PilotfishStore supports neither `ttl` nor `index`")
    if op.value is None:
        return None
    _require_text_keys(op.value)
    return json.dumps(dict(op.value), ensure_ascii=False, allow_nan=False, default=_as_json)


def _as_json(value: object) -> object:
    """Converts the types that LangGraph's durable stores accept beside JSON's own."""
    if isinstance(value, date | time_of_day):
        return value.isoformat()
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if is_dataclass(value) and not isinstance(value, type):
        fields = asdict(value)
        _require_text_keys(fields)
        return fields
    raise TypeError(f"a value cannot hold a {type(value).__name__}")


def _require_text_keys(value: object) -> None:
    """JSON would turn the keys 1 and "1" into one."""
    if isinstance(value, Mapping):
        if not all(isinstance(key, str) for key in value):
            raise TypeError("the keys in a value must be strings")
        value = list(value.values())
    if isinstance(value, list | tuple):
        for member in value:
            _require_text_keys(member)


def _item_fields(item: Mapping[str, Any]) -> dict[str, Any]:
    times = {name: datetime.fromtimestamp(item[name], UTC) for name in ("created_at", "updated_at")}
    return {"namespace": tuple(item["namespace"]), "key": item["key"], "value": json.loads(item["value"]), **times}


def _fits(namespace: Namespace, condition: MatchCondition) -> bool:
    spare = len(namespace) - len(condition.path)
    labels = namespace if condition.match_type == "prefix" else namespace[spare:]
    return spare >= 0 and all(wanted in ("*", label) for wanted, label in zip(condition.path, labels, strict=False))
