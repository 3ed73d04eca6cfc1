"""A LangGraph store whose items are documents."""

import asyncio
import json
import operator
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from itertools import takewhile
from typing import Any, Final

from langgraph.store.base import BaseStore, GetOp, Item, ListNamespacesOp, MatchCondition, Op, PutOp, Result, SearchItem, SearchOp

from pilotfish.adapters.graph_cache import ItemCache
from pilotfish.adapters.graph_ids import document_id, id_prefix
from pilotfish.adapters.graph_ranking import rank
from pilotfish.sync import Sidecar
from pilotfish.update import Update

Namespace = tuple[str, ...]
_EQUALITIES: Final = {"$eq": operator.eq, "$ne": operator.ne}
_ORDERINGS: Final = {"$gt": operator.gt, "$gte": operator.ge, "$lt": operator.lt, "$lte": operator.le}


class PilotfishStore(BaseStore):
    """Works in blocking and asynchronous graphs. It ranks by words instead of embeddings, and has no TTLs.

    Export and erasure cover the namespaces that start with the user's ID. For other namespaces, `user_of` must return their user.
    """

    def __init__(self, sidecar: Sidecar, collection: str = "langgraph", *, user_of: Callable[[Namespace], str] | None = None) -> None:
        if not isinstance(sidecar, Sidecar):
            raise TypeError("sidecar: expected a blocking Sidecar, also for asynchronous graphs")
        self._documents = sidecar.documents
        self._collection = collection
        self._user_of = user_of
        self._cache = ItemCache(self._documents, collection)

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        """As in LangGraph's own stores, the reads of a batch do not see its writes. Each write is atomic, but the batch is not."""
        operations = list(ops)
        writes = {(op.namespace, op.key): _encode(op) for op in operations if isinstance(op, PutOp)}
        results = list(map(self._read, operations))
        for (namespace, key), value in writes.items():
            self._write(namespace, key, value)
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

    def _get(self, namespace: Namespace, key: str) -> Item | None:
        snapshot = self._documents.document(self._collection, document_id(namespace, key)).get()
        return None if snapshot is None or snapshot.value is None else Item(**_item_fields(snapshot.value["item"]))

    def _write(self, namespace: Namespace, key: str, value: str | None) -> None:
        document = self._documents.document(self._collection, document_id(namespace, key))
        if value is None:
            document.delete()
            return
        now = time.time()
        former = self._get(namespace, key)
        created_at = now if former is None else former.created_at.timestamp()
        item = {"namespace": namespace, "key": key, "value": value, "created_at": created_at, "updated_at": now}
        user = "" if self._user_of is None else self._user_of(namespace)
        document.update(Update().set("item", item), subject=user)  # one register, so that concurrent values never mix

    def _search(self, op: SearchOp) -> list[SearchItem]:
        """The best matches of `query` come first. Without one, the last written do, as in LangGraph's durable stores."""
        conditions = (op.filter or {}).items()
        items = self._cache.items(id_prefix(op.namespace_prefix))
        found = [item for item in items if all(_satisfies(item.value.get(name), wanted) for name, wanted in conditions)]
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
        namespaces = {item.namespace for item in self._cache.items(id_prefix(prefix))}
        found = {namespace[: op.max_depth] for namespace in namespaces if all(_fits(namespace, condition) for condition in conditions)}
        return sorted(found)[op.offset : op.offset + op.limit]


def _encode(op: PutOp) -> str | None:
    if op.ttl is not None or op.index:
        raise NotImplementedError("PilotfishStore supports neither `ttl` nor `index`")
    if op.value is None:
        return None
    _require_text_keys(op.value)
    return json.dumps(dict(op.value), ensure_ascii=False, allow_nan=False)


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


def _satisfies(found: Any, wanted: Any) -> bool:
    match wanted:
        case dict() if any(name.startswith("$") for name in wanted):
            return all(_compare(found, name, operand) for name, operand in wanted.items())
        case dict():
            return isinstance(found, dict) and all(_satisfies(found.get(name), part) for name, part in wanted.items())
        case list() | tuple():
            return isinstance(found, list) and len(found) == len(wanted) and all(map(_satisfies, found, wanted))
    return bool(found == wanted)


def _compare(found: Any, name: str, operand: Any) -> bool:
    if name in _EQUALITIES:
        return bool(_EQUALITIES[name](found, operand))
    if name not in _ORDERINGS:
        raise ValueError(f"filter: found {name}, expected one of {', '.join(_EQUALITIES | _ORDERINGS)}")
    return found is not None and bool(_ORDERINGS[name](float(found), float(operand)))
