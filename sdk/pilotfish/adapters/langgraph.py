"""A LangGraph store whose items are documents."""

import asyncio
import json
import operator
import re
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from itertools import takewhile
from typing import Any, Final
from urllib.parse import quote

from langgraph.store.base import BaseStore, GetOp, Item, ListNamespacesOp, MatchCondition, Op, PutOp, Result, SearchItem, SearchOp

from pilotfish.sync import Sidecar
from pilotfish.update import Update

Namespace = tuple[str, ...]
_RESERVED: Final = re.compile(r"[%/=\x00-\x1f\x7f-\x9f]")
_EQUALITIES: Final = {"$eq": operator.eq, "$ne": operator.ne}
_ORDERINGS: Final = {"$gt": operator.gt, "$gte": operator.ge, "$lt": operator.lt, "$lte": operator.le}


class PilotfishStore(BaseStore):
    """Works in blocking and asynchronous graphs. It has no embedding index and no TTLs.

    Export and erasure cover the namespaces that start with the user's ID. For other namespaces, `user_of` must return their user.
    """

    def __init__(self, sidecar: Sidecar, collection: str = "langgraph", *, user_of: Callable[[Namespace], str] | None = None) -> None:
        if not isinstance(sidecar, Sidecar):
            raise TypeError("sidecar: expected a blocking Sidecar, also for asynchronous graphs")
        self._documents = sidecar.documents
        self._collection = collection
        self._user_of = user_of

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
        snapshot = self._documents.document(self._collection, _document_id(namespace, key)).get()
        return None if snapshot is None or snapshot.value is None else Item(**_item_fields(snapshot.value))

    def _write(self, namespace: Namespace, key: str, value: str | None) -> None:
        document = self._documents.document(self._collection, _document_id(namespace, key))
        if value is None:
            document.delete()
            return
        now = time.time()
        former = self._get(namespace, key)
        created_at = now if former is None else former.created_at.timestamp()
        item = {"namespace": namespace, "key": key, "value": value, "created_at": created_at, "updated_at": now}
        user = "" if self._user_of is None else self._user_of(namespace)
        document.update(Update().set("item", item), subject=user)  # one register, so that concurrent values never mix

    def _scan(self, prefix: Namespace) -> list[SearchItem]:
        snapshots = self._documents.scan(self._collection, prefix=_id_prefix(prefix))
        latest = {snapshot.id: snapshot.value for snapshot in snapshots}
        return [SearchItem(**_item_fields(value)) for value in latest.values() if value is not None]

    def _search(self, op: SearchOp) -> list[SearchItem]:
        """Like a LangGraph store without an index, it does not rank by `query`."""
        conditions = (op.filter or {}).items()
        items = self._scan(op.namespace_prefix)
        found = [item for item in items if all(_satisfies(item.value.get(name), wanted) for name, wanted in conditions)]
        found.sort(key=lambda item: (item.namespace, item.created_at, item.key))
        return found[op.offset : op.offset + op.limit]

    def _list_namespaces(self, op: ListNamespacesOp) -> list[Namespace]:
        conditions = op.match_conditions or ()
        pattern = next((condition.path for condition in conditions if condition.match_type == "prefix"), ())
        namespaces = {item.namespace for item in self._scan(tuple(takewhile(lambda label: label != "*", pattern)))}
        found = {namespace[: op.max_depth] for namespace in namespaces if all(_fits(namespace, condition) for condition in conditions)}
        return sorted(found)[op.offset : op.offset + op.limit]


def _escape(label: str) -> str:
    return _RESERVED.sub(lambda match: quote(match[0], safe=""), label)


def _id_prefix(namespace: Namespace) -> str:
    return "".join(f"{_escape(label)}/" for label in namespace)


def _document_id(namespace: Namespace, key: str) -> str:
    return f"{_id_prefix(namespace)}={_escape(key)}"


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


def _item_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    item = document["item"]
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
