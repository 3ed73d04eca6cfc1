"""Refuses schemas on which sharding would give wrong results."""

from collections.abc import Iterator
from typing import Final

import msgspec

from agent.core.sql.calls import Call, Procedure
from agent.core.sql.errors import unsupported
from agent.core.sql.shard_map import Schema

_CATALOG_PROBLEMS: Final = """WITH distributed AS MATERIALIZED (SELECT * FROM pilotfish.distributed())
SELECT coalesce(pg_catalog.json_agg(problem), '[]') FROM (
    SELECT format('foreign key %s would span shards; match the shard keys, or make %s a reference table', conname, confrelid::regclass)
    FROM pg_catalog.pg_constraint LEFT JOIN distributed source ON source.relid = conrelid
    LEFT JOIN distributed target ON target.relid = confrelid
    WHERE contype = 'f' AND conparentid = 0 AND coalesce(source.key, target.key) IS NOT NULL AND target.key IS DISTINCT FROM ''
    AND (source.key, target.key) IN (
        SELECT * FROM unnest(pilotfish.column_names(conrelid, conkey), pilotfish.column_names(confrelid, confkey))) IS NOT TRUE
    UNION ALL SELECT format('table %s has an invalid index; remove ONLY', name)
    FROM distributed JOIN pg_catalog.pg_index ON indrelid = relid WHERE key <> '' AND NOT indisvalid
    UNION ALL SELECT format('table %s must be a plain table, without inheritance or rules', name) FROM distributed
    WHERE EXISTS (SELECT FROM pg_catalog.pg_inherits WHERE inhrelid = relid OR (inhparent = relid AND key = ''))
    OR EXISTS (SELECT FROM pg_catalog.pg_rewrite WHERE ev_class = relid)
    UNION ALL SELECT format('%s.%s would hide the distributed table of that name', relnamespace::regnamespace, name)
    FROM distributed JOIN pg_catalog.pg_class c ON relname = name::name AND c.oid <> relid
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND pilotfish.is_user_schema(relnamespace)
    UNION ALL SELECT format('table %s must keep its shard key %s', name, key)
    FROM distributed JOIN pg_catalog.pg_partitioned_table ON partrelid = relid
    WHERE pilotfish.column_names(relid, partattrs::int2[]) <> ARRAY[key]
    UNION ALL SELECT format('table %s must keep its name and schema, except by ALTER TABLE ... RENAME', tgrelid::regclass)
    FROM pg_catalog.pg_trigger
    WHERE tgname = '!pilotfish' AND tgparentid = 0 AND tgrelid NOT IN (SELECT relid FROM distributed)
) problems (problem)"""
FINGERPRINTS: Final = """SELECT coalesce(pg_catalog.json_object_agg(name, pg_catalog.md5(concat(pilotfish.table_document(relid, key), ARRAY(
    SELECT indexrelid::regclass::text FROM pg_catalog.pg_index WHERE indrelid = relid
    UNION SELECT conname FROM pg_catalog.pg_constraint WHERE conrelid = relid AND conparentid = 0 AND contype <> 'n'
    UNION SELECT tgname FROM pg_catalog.pg_trigger WHERE tgrelid = relid AND NOT tgisinternal
    UNION SELECT polname FROM pg_catalog.pg_policy WHERE polrelid = relid ORDER BY 1)))), '{}') FROM pilotfish.distributed()"""


def check_schema(schema: Schema, home: str) -> Procedure[None]:
    if schema.distributed:
        found = yield Call(home, _CATALOG_PROBLEMS)
        if problems := [*msgspec.json.decode(found or b"[]", type=list[str]), *_usage_problems(schema)]:
            raise unsupported("\n".join(problems), "The schema must stay valid for the tables in database.tables.")


def check_identical(shards: list[str]) -> Procedure[None]:
    """The distributed tables must have the same definitions as on the first shard."""
    expected: dict[str, str] = {}
    for shard in shards:
        found = msgspec.json.decode((yield Call(shard, FINGERPRINTS)) or b"{}", type=dict[str, str])
        expected = found if shard == shards[0] else expected
        if different := {name for name, _ in found.items() ^ expected.items()}:
            raise unsupported(
                f"table {min(different)} would be defined differently on shard {shard}", "Use DDL that does not depend on rows."
            )


def _usage_problems(schema: Schema) -> Iterator[str]:
    """The router sees inside neither triggers, policies nor views other than `schema.views`, so they must be right on a single shard."""
    sharded = schema.sharded_among(schema.tables)
    for name, direct in schema.relations.items() if sharded else ():
        usage = schema.usage(relations=[name])
        subject = f"function {min(direct.routines)} of {name}" if direct.routines else name
        if name in schema.views and schema.foreign_tables:
            yield f"routers of release 0.2 would read view {name} on one shard; upgrade them, then run `pilotfish database finish-upgrade`"
        elif hidden := schema.sharded_among((schema.usage(routines=direct.routines) if name in schema.views else usage).relations):
            advice = "move that part to the application" + ", or to a plain view in the schema public" * (not direct.routines)
            yield f"{subject} mentions {hidden[0]}, but would see only one shard; {advice}"
        elif "dynamic" in usage.traits:
            yield f"{subject} runs generated SQL, which would see only one shard; move that part to the application"
        elif name in sharded and (unsharded := usage.relations - schema.sequences - set(schema.distributed)):
            yield f"{subject} uses {min(unsharded)}, which is only on the home shard and would repeat ids or lose rows elsewhere"
        elif name in sharded and usage.traits & {"session", "home"}:
            yield f"{subject} uses advisory locks or session state, which each shard has separately"
