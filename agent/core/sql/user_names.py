"""Replaces the names of partitions and their constraints in an error with the names that the user chose."""

import re
from hashlib import sha256

from agent.core.sql.errors import SqlError
from agent.core.sql.shard_map import DATA_SCHEMA, Schema, partition_stem


def with_user_names(error: SqlError, schema: Schema) -> SqlError:
    fields = error.fields
    if fields.get("s") != DATA_SCHEMA and not (error.sqlstate == "23503" and schema.foreign_keys):
        return error
    stems = {partition_stem(name): name for name in schema.sharded_among(schema.tables)}
    stems |= {sha256(name.encode()).hexdigest()[:32]: name for name in schema.long_indexes}
    renamed = {}
    for name in (fields.get("t", ""), fields.get("n", ""), *re.findall(r'"([^"]+\$\d+)"', error.message)):
        if found := re.fullmatch(r"(.+)\$\d+(_\w+)?", name):  # shards that are not upgraded yet have the second part
            renamed[name] = stems.get(found[1], found[1]) + (found[2] or "")
    constraint = fields.get("n", "")
    if error.sqlstate == "23503" and fields.get("s") != DATA_SCHEMA and constraint not in schema.foreign_keys.values():
        renamed[constraint] = schema.foreign_keys.get(re.sub(r"_?\d+$", "", constraint), constraint)

    def rename(text: str) -> str:
        for old, new in renamed.items():
            text = text.replace(f'"{old}"', f'"{new}"')
        return text

    changed = {code: renamed.get(text, text) if code in "tn" else rename(text) for code, text in fields.items()}
    table = schema.tables.get(changed.get("t", ""))
    if table is not None and table.widened and error.sqlstate == "23505" and "D" in changed:
        key = re.escape(f"({', '.join(table.primary_key)})=(")
        changed["D"] = re.sub(rf"{key}([^,]+), .*\)", lambda found: f"({table.primary_key[0]})=({found[1]})", changed["D"])
    if changed.get("s") == DATA_SCHEMA:
        changed["s"] = "public"
    return SqlError(error.sqlstate, rename(error.message), error.hint, changed)
