"""Replaces the names of partitions and their constraints in an error with the names that the user chose."""

import re
from hashlib import sha256
from typing import Final

from agent.database.sql.errors import SqlError, unsupported
from agent.database.sql.shard_map import DATA_SCHEMA, Schema, Table, partition_stem

_FOREIGN_KEY_VIOLATION: Final = "23503"
_UNIQUE_VIOLATION: Final = "23505"
# The codes of ErrorResponse fields.
_SCHEMA: Final = "s"
_TABLE: Final = "t"
_CONSTRAINT: Final = "n"
_ROUTINE: Final = "R"
_DETAIL: Final = "D"


def with_user_names(error: SqlError, schema: Schema) -> SqlError:
    """The error as one server would report it. Returns the same object if it needs no change."""
    if error.fields.get(_ROUTINE) == "ExecFindPartition" and schema.sharded_among([error.fields.get(_TABLE, "")]):
        hint = "A trigger must not change the shard key. Insert the row with its new key, then delete the old row."
        return unsupported(f'a row of "{error.fields[_TABLE]}" got a shard key of another shard', hint)
    in_partition = error.fields.get(_SCHEMA) == DATA_SCHEMA
    if not in_partition and not (error.sqlstate == _FOREIGN_KEY_VIOLATION and schema.foreign_keys):
        return error
    renamed = _user_names(error, schema)

    def rename(text: str) -> str:
        for old, new in renamed.items():
            text = text.replace(f'"{old}"', f'"{new}"')
        return text

    fields = {}
    for code, text in error.fields.items():
        is_bare_name = code in (_TABLE, _CONSTRAINT)
        fields[code] = renamed.get(text, text) if is_bare_name else rename(text)
    table = schema.tables.get(fields.get(_TABLE, ""))
    if table is not None and table.widened and error.sqlstate == _UNIQUE_VIOLATION and _DETAIL in fields:
        fields[_DETAIL] = _without_shard_key(fields[_DETAIL], table)
    if in_partition:
        fields[_SCHEMA] = "public"
    return SqlError(error.sqlstate, rename(error.message), error.hint, fields)


def _user_names(error: SqlError, schema: Schema) -> dict[str, str]:
    """The user's name for each internal one in the error."""
    stems = {partition_stem(name): name for name in schema.sharded_among(schema.tables)}
    stems |= {sha256(name.encode()).hexdigest()[:32]: name for name in schema.long_indexes}
    constraint = error.fields.get(_CONSTRAINT, "")
    quoted = re.findall(r'"([^"]+\$\d+)"', error.message)
    renamed = {}
    for name in (error.fields.get(_TABLE, ""), constraint, *quoted):
        if found := re.fullmatch(r"(.+)\$\d+(_\w+)?", name):  # shards that are not upgraded yet have the suffix
            stem, suffix = found.groups(default="")
            renamed[name] = stems.get(stem, stem) + suffix
    is_from_parent = error.sqlstate == _FOREIGN_KEY_VIOLATION and error.fields.get(_SCHEMA) != DATA_SCHEMA
    if is_from_parent and constraint not in schema.foreign_keys.values():
        unnumbered = re.sub(r"_?\d+$", "", constraint)
        renamed[constraint] = schema.foreign_keys.get(unnumbered, constraint)
    return renamed


def _without_shard_key(detail: str, table: Table) -> str:
    """Turn "(id, owner)=(1, 7)" into "(id)=(1)"."""
    columns = re.escape(f"({', '.join(table.primary_key)})=(")
    return re.sub(rf"{columns}([^,]+), .*\)", lambda found: f"({table.primary_key[0]})=({found[1]})", detail)
