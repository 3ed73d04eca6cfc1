"""Decodes records written by a newer build, so a downgrade works."""

from typing import Any

import msgspec
from msgspec import inspect


def read[T](data: bytes, kind: type[T]) -> T:
    """Decode a stored record, dropping unknown fields.

    `kind` may forbid them to catch users' typos, but in the store they come from a newer build. Raises msgspec.MsgspecError.
    """
    try:
        return msgspec.json.decode(data, type=kind)
    except msgspec.ValidationError:
        return msgspec.convert(_known(msgspec.json.decode(data), inspect.type_info(kind)), kind)


def _known(value: Any, kind: inspect.Type) -> Any:
    if isinstance(kind, inspect.UnionType):
        wanted = inspect.StructType if isinstance(value, dict) else inspect.VarTupleType | inspect.ListType
        kind = next((one for one in kind.types if isinstance(one, wanted)), kind)
    if isinstance(kind, inspect.StructType) and isinstance(value, dict):
        return {field.encode_name: _known(value[field.encode_name], field.type) for field in kind.fields if field.encode_name in value}
    if isinstance(kind, inspect.VarTupleType | inspect.ListType) and isinstance(value, list):
        return [_known(each, kind.item_type) for each in value]
    return value
