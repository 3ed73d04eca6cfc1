"""Refuses schemas on which sharding would give wrong results."""

from collections.abc import Iterator
from string.templatelib import Template
from typing import Final

import msgspec
from msgspec.structs import replace

from agent.database.sql.calls import Call, Procedure
from agent.database.sql.errors import unsupported
from agent.database.sql.keyed_policies import tables_with_policies_beyond_key
from agent.database.sql.shard_map import Schema, Usage

_CATALOG_PROBLEMS: Final = t"""WITH distributed AS MATERIALIZED (SELECT * FROM pilotfish.distributed())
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
_FINGERPRINTS: Final = t"""SELECT coalesce(pg_catalog.json_object_agg(name, pg_catalog.md5(concat(
    pilotfish.table_document(relid, key), relrowsecurity, relforcerowsecurity, ARRAY(
    SELECT indexrelid::regclass::text FROM pg_catalog.pg_index WHERE indrelid = relid
    UNION SELECT conname FROM pg_catalog.pg_constraint WHERE conrelid = relid AND conparentid = 0 AND contype <> 'n'
    UNION SELECT tgname FROM pg_catalog.pg_trigger WHERE tgrelid = relid AND NOT tgisinternal AND tgname <> '!pilotfish guard'
    UNION SELECT concat(polname, pg_catalog.pg_get_expr(polqual, relid), pg_catalog.pg_get_expr(polwithcheck, relid))
        FROM pg_catalog.pg_policy WHERE polrelid = relid ORDER BY 1)))), '{{}}')
    FROM pilotfish.distributed() JOIN pg_catalog.pg_class c ON c.oid = relid"""
# The other shards have their own version of a function that notifies.
_ROUTINE_FINGERPRINTS: Final = t"""SELECT coalesce(pg_catalog.json_object_agg(oid::regprocedure,
    pg_catalog.md5(pg_catalog.pg_get_functiondef(oid))), '{{}}') FROM pg_catalog.pg_proc
    WHERE oid >= 16384 AND prokind <> 'a' AND prosrc !~* 'notify' AND pilotfish.is_user_schema(pronamespace)"""
_STAY_VALID: Final = "The schema must stay valid for the tables in database.tables. `pilotfish database check` lists all obstacles."
_FROM_ROWS: Final = "Use DDL that does not depend on rows."


def check_schema(schema: Schema, home: str) -> Procedure[None]:
    if schema.distributed:
        found = yield Call(home, _CATALOG_PROBLEMS)
        schema = with_policy_usage(schema, (yield from tables_with_policies_beyond_key(schema, home)))
        if problems := [*msgspec.json.decode(found or b"[]", type=list[str]), *usage_problems(schema)]:
            raise unsupported("\n".join(problems), _STAY_VALID)


def _read_fingerprints(shard: str, query: Template) -> Procedure[dict[str, str]]:
    document = yield Call(shard, query)
    return msgspec.json.decode(document or b"{}", type=dict[str, str])


def check_identical(shards: list[str], only: str = "") -> Procedure[None]:
    """The distributed tables, or only one of them, must have the same definitions as on the first shard."""
    query = t"{_FINGERPRINTS:q} WHERE name = {only}" if only else _FINGERPRINTS
    expected = yield from _read_fingerprints(shards[0], query)
    for shard in shards[1:]:
        found = yield from _read_fingerprints(shard, query)
        if different := {name for name, _ in found.items() ^ expected.items()}:
            raise unsupported(f"table {min(different)} would be defined differently on shard {shard}", _FROM_ROWS)


def check_identical_routines(home: str, others: list[str]) -> Procedure[None]:
    """A routine that this transaction has defined must be the same on every shard that has it."""
    expected = yield from _read_fingerprints(home, t"{_ROUTINE_FINGERPRINTS:q} AND pg_catalog.age(xmin) <= 0")
    if not expected:
        return
    for shard in others:
        found = yield from _read_fingerprints(shard, _ROUTINE_FINGERPRINTS)
        for name, fingerprint in expected.items():
            if found.get(name, fingerprint) != fingerprint:
                raise unsupported(f"function {name} would be defined differently on shard {shard}", _FROM_ROWS)


def with_policy_usage(schema: Schema, beyond_key: set[str]) -> Schema:
    """A schema in which a sharded table uses sharded tables, itself included, only if its policies go beyond the row's key."""
    relations = dict(schema.relations)
    for name in schema.sharded_among(relations):
        used = relations[name].relations
        sharded = schema.sharded_among(used)
        used = used.union(sharded or [name]) if name in beyond_key else used.difference(sharded)
        relations[name] = replace(relations[name], relations=used)
    return replace(schema, relations=relations)


def usage_problems(schema: Schema) -> Iterator[str]:
    """Triggers, policies and views other than `schema.views` run on a single shard, so they must be right there."""
    if schema.sharded_among(schema.tables):
        for name in schema.relations:
            yield from _relation_problems(name, schema)


def _relation_problems(name: str, schema: Schema) -> Iterator[str]:
    """Each problem names the function or the definition that has it."""
    direct = schema.relations[name]
    is_sharded = bool(schema.sharded_among([name]))
    key = schema.tables[name].key if is_sharded else ""
    for routine in sorted(direct.routines):
        advice = f"in a row trigger, restrict each sharded table to the key NEW.{key}" if key else "move that part to the application"
        if problem := _problem_on_one_shard(schema.usage(routines=[routine]), schema, is_sharded, advice):
            yield f"function {routine} of {name} {problem}"

    usage = schema.usage(relations=direct.relations)
    if name in schema.views:  # the router reads its tables
        usage = Usage(traits=usage.traits)
    else:
        usage = usage.merged(Usage(direct.relations, traits=direct.traits))
    advice = "move that part to the application, or to a plain view in the schema public"
    if key:
        advice = f"in a policy, compare each sharded table's key with {name}.{key}"
    if problem := _problem_on_one_shard(usage, schema, is_sharded, advice):
        yield f"{name} {problem}"


def _problem_on_one_shard(usage: Usage, schema: Schema, on_any_shard: bool, advice: str) -> str:
    """Why code with this usage cannot run on the home shard, or with `on_any_shard` on the others. `advice` is for sharded tables."""
    if hidden := schema.sharded_among(usage.relations):
        return f"mentions {hidden[0]}, but would see only one shard; {advice}"
    if not on_any_shard:
        return ""
    if "dynamic" in usage.traits:
        return "runs generated SQL, which would see only one shard; move that part to the application"
    if unsharded := schema.unsharded_among(usage.relations):
        remedy = "shard it by the same key, or make it a reference table if it is only read"
        return f"uses {min(unsharded)}, which is only on the home shard and would repeat ids or lose rows elsewhere; {remedy}"
    if usage.traits & {"session", "home"}:
        return "uses advisory locks or session state, which each shard has separately"
    return ""
