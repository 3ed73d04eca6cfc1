"""Finds what a statement does beyond the rows that it names: through functions, triggers, views and session state."""

import re
from collections.abc import Iterable
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql import plan as kinds
from agent.database.sql.analysis import Analysis, TableUse
from agent.database.sql.errors import ONE_KEY, unsupported
from agent.database.sql.hashing import TEXT
from agent.database.sql.packing import EXACT_TEXT
from agent.database.sql.plan import KeySource, StatementPlan
from agent.database.sql.shard_map import KeyedRoutine, Schema, Usage
from agent.database.sql.syntax import expression, expression_sql, find, kind_of, names, without_cast
from agent.database.sql.utility import DIRECT, check_setting

_HIDDEN_QUERIES: Final = re.compile(r"(query|table|schema|database)_to_xml.*|ts_stat|ts_rewrite|crosstab.*|connectby")
_SESSION_LOCKS: Final = re.compile(r"pg_(try_)?advisory_(un)?lock(_shared)?")
_SESSION_STATE: Final = re.compile(r"setseed|dblink.*|lo_.*|loread|lowrite")
_HOME_FUNCTIONS: Final = re.compile(r"pg_(try_)?advisory_xact_lock(_shared)?")
_CATALOG_FUNCTIONS: Final = re.compile(r"pg_get_\w+|to_reg\w+|\w+_description|format_type|pg_\w+_size|pg_(cancel|terminate)_backend")
_CONNECTION_FUNCTIONS: Final = re.compile(
    r"currval|lastval|pg_sequence_last_value|pg_backend_pid|pg_my_temp_schema|inet_(client|server)_(addr|port)|pg_export_snapshot"
    r"|txid_(current\w*|status)|pg_current_(xact_id\w*|snapshot|wal_\w+)|pg_xact_(status|commit_timestamp\w*)|pg_postmaster_start_time"
)
_LAST_VALUE_CALL: Final = re.compile(r"\b(currval|lastval)\(")
_CHANGED_SETTINGS: Final = {"set_limit": "pg_trgm.similarity_threshold", "isn_weak": "isn.weak"}
"""The functions of PostgreSQL's own extensions that change a setting."""
_VOID_ARGUMENTS_MAX: Final = 8
"""A longer call may have only one void parameter before its key, since the combinations multiply."""
_NAME_WORDS_MAX: Final = 256
_STRING: Final = r"\b[eE]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'"
_COMMENT: Final = r"--[^\n]*|/\*.*?\*/"
_CODE_NOISE: Final = re.compile(rf"({_STRING})|{_COMMENT}", re.DOTALL)
_DEFINITION: Final = re.compile(r"\b(?:create(?!\s+temp)|alter|drop|grant|revoke|comment\s+on)\s[^;]*", re.IGNORECASE)
_SETTINGS: Final = re.compile(
    r"(?:^|;|\b(?:begin|then|else|loop)|\bexecute\s+(?:format\s*\(\s*)?')\s*"
    r'(?:re)?set\s+(?:(?:session|local)\s+)?"?(time\s+zone|[\w.]+)'
    r"|set_config\s*\(\s*'([\w.]+)'",
    re.IGNORECASE,
)
_DYNAMIC: Final = re.compile(r"\bexecute\b(?!\s+(function|procedure)\b)", re.IGNORECASE)
_SETVAL: Final = r"(?<![\w.])(?P<qualifier>pg_catalog\.)?(?P<call>setval\s*\()"
_SESSION: Final = re.compile(
    r"\btemp(orary)?\s+table\b|advisory_(un)?lock|\b(currval|lastval|setseed)\b|set_config\s*\(\s*[^\s']", re.IGNORECASE
)
COMPUTED_NAMES: Final = "pilotfish.computed_settings"
"""The setting in which a statement lists the names that it computes for set_config, each after a comma."""
ANY_NAME: Final = "*"
"""Among the settings that code may change, it stands for a computed name. `app.*` adds a prefix that the name may have, and `*app.team`
a name that is only worth trying. See `agent.database.computed_settings`.
"""
_COMPUTES_NAME: Final = re.compile(r"""set_config\s*\((?!\s*'[\w.]+'(::\w+)?\s*,)|\bexecute\b[^;]*['$](re)?set\s""", re.IGNORECASE)
_PREFIX: Final = re.compile(r"""['\s"]((?:\w+\.)+)['%]""")
_CHANGE_SEVERAL: Final = frozenset({"all", "session", "authorization"})
"""What `_SETTINGS` finds in RESET ALL and SET SESSION AUTHORIZATION."""


def words_of(code: str) -> set[str]:
    """The identifiers and keywords in the code, as PostgreSQL folds them."""
    matches = re.findall(r'"((?:[^"]|"")+)"|([\w$]+)', code)
    return {quoted.replace('""', '"') or plain.lower() for quoted, plain in matches}


def code_of(block: pg.DoStmt) -> str:
    """A DO block's body without comments."""
    for argument in block.args:
        if argument.def_elem.defname == "as":
            return _CODE_NOISE.sub(r"\1 ", argument.def_elem.arg.string.sval)
    return ""


def redirect_setval(node: pg.Node, schema: Schema) -> bool:
    """Make a DO block or a temporary routine call `pilotfish.setval`. Returns whether it changed the statement.

    The real setval would move one shard's sequence, and no rollback undoes that. The shards redirect stored routines by the same rule.
    """
    if "setval" in schema.routines:
        return False

    def redirected(found: re.Match[str]) -> str:
        return f"/*{found['qualifier'] or ''}*/pilotfish.{found['call']}" if found["call"] else found[0]

    changed = False
    definitions = [option for option in (*node.do_stmt.args, *node.create_function_stmt.options) if option.def_elem.defname == "as"]
    for body in (text for option in definitions for text in find(option, pg.String)):
        code = body.sval
        skipped = _COMMENT if _DYNAMIC.search(code) else f"{_STRING}|{_COMMENT}"  # EXECUTE may run a string
        body.sval = re.sub(f"{skipped}|{_SETVAL}", redirected, code, flags=re.IGNORECASE | re.DOTALL)
        changed |= body.sval != code
    return changed


def code_block(block: pg.DoStmt, schema: Schema) -> tuple[Usage, bool]:
    """What a DO block uses apart from the objects that it defines, and whether it changes the schema."""
    code = code_of(block)
    rest = _DEFINITION.sub("", code)
    changes_schema = rest != code
    traits = {"volatile"}
    if _DYNAMIC.search(code) and not changes_schema:
        traits.add("dynamic")
    else:
        rest = re.sub(_STRING, "", rest)
    if _SESSION.search(code):
        traits.add("session")
    if "pilotfish.setval" in code.lower():
        traits.add("sets_sequences")
    words = words_of(rest)
    written = [(first or second).lower() for first, second in _SETTINGS.findall(code)]
    settings = {re.sub(r"time\s+zone", "timezone", name) for name in written}
    if _COMPUTES_NAME.search(code) or settings & _CHANGE_SEVERAL:
        settings.add(ANY_NAME)
        settings.update(prefix.lower() + ANY_NAME for prefix in _PREFIX.findall(code))
    settings -= {"constraints", *_CHANGE_SEVERAL}
    settings.update(setting for function, setting in _CHANGED_SETTINGS.items() if function in words)
    own = Usage(frozenset(words & schema.relations.keys()), traits=frozenset(traits), settings=frozenset(settings))
    usage = own.merged(schema.usage(words, words))
    if ANY_NAME in usage.settings:
        usage = usage.merged(Usage(settings=frozenset(ANY_NAME + name for name in possible_names(code, usage.settings))))
    return usage, changes_schema


def possible_names(text: str, settings: Iterable[str]) -> set[str]:
    """The names of custom settings that the words in the text may give, alone or after one of the prefixes among the settings."""
    prefixes = {name.removesuffix(ANY_NAME) for name in settings if name.endswith(ANY_NAME)}
    words = list(dict.fromkeys(re.findall(r"\b[a-z_][\w.]{0,127}", text.lower())))[:_NAME_WORDS_MAX]
    return {prefix + word for prefix in prefixes for word in words if "." in prefix + word}


def is_temporary(node: pg.Node, schema: Schema) -> bool:
    """Whether the statement creates a temporary relation."""
    relation = {
        "create_stmt": node.create_stmt.relation,
        "create_table_as_stmt": node.create_table_as_stmt.into.rel,
        "select_stmt": node.select_stmt.into_clause.rel,
        "view_stmt": node.view_stmt.view,
        "create_seq_stmt": node.create_seq_stmt.sequence,
    }.get(kind_of(node))
    if relation is None or not (relation.relpersistence == "t" or relation.schemaname == "pg_temp"):
        return names(node.create_function_stmt.funcname)[:1] == ["pg_temp"]
    if relation.relname in schema.distributed or relation.relname in schema.views:
        raise unsupported(f'a temporary relation cannot hide the distributed table "{relation.relname}"', "Give it another name.")
    if kind_of(node) == "view_stmt" and Analysis(node.view_stmt.query, schema).uses_sharded_rows():
        raise unsupported("a temporary view would see only one shard of a sharded table", "Use a WITH query, or a permanent view.")
    return True


def apply_usage(plan: StatementPlan, usage: Usage, schema: Schema, subject: str, runs: bool = True) -> None:
    """Send code that the router cannot see into to the home shard, unless it may use a sharded table. `runs` is false for a read."""
    if hidden := schema.sharded_among(usage.relations):
        hint = "Move that part to the application, or to a function that restricts each sharded table to the key in one argument."
        raise unsupported(f'{subject} mentions "{hidden[0]}", but would see only one shard', hint)
    is_dynamic = "dynamic" in usage.traits
    if is_dynamic and runs and schema.sharded_among(schema.tables):
        plan.runs_generated_sql = plan.kind != kinds.SCHEMA_CHANGE
    unsharded = schema.unsharded_among(usage.relations)
    plan.needs_home |= bool(unsharded or usage.traits & {"dynamic", "session", "home", "notifies"})
    plan.uses_rows |= bool(unsharded)
    plan.tables += usage.relations
    if not runs:
        return
    if "sets_sequences" in usage.traits:
        _note_setval(plan, schema)
    sequences = usage.relations & schema.sequences
    if sequences or is_dynamic or usage.traits & {"session", "last_values"}:
        note_hidden_last_values(plan, sequences)
    if "volatile" in usage.traits and (usage.relations - schema.sequences or plan.needs_home):
        plan.writes = plan.needs_home = plan.draws = True
    may_write_references = plan.writes and not usage.relations.isdisjoint(schema.distributed)
    if may_write_references or (is_dynamic and schema.distributed):
        plan.writes_references = plan.needs_home = True
    if is_dynamic and schema.distributed:
        usage = usage.merged(Usage(settings=frozenset({ANY_NAME})))
    if is_dynamic or "session" in usage.traits:
        plan.pin = kinds.PINNED
        plan.cannot_prepare = True
    follow_settings(plan, usage)


def apply_definition(plan: StatementPlan, use: TableUse, schema: Schema) -> None:
    """Account for currval and lastval in a sharded table's defaults, or in a view."""
    table = use.table
    if table.key and use.written:
        defaults = " ".join(table.defaults.values()).replace('"', "")
        if _LAST_VALUE_CALL.search(defaults):
            note_hidden_last_values(plan, _passed_to("currval", defaults) - _passed_to("nextval", defaults))
    elif not table.distributed and not table.has_sequence:
        if sequences := schema.usage(relations=[use.node.relname]).relations & schema.sequences:
            note_hidden_last_values(plan, sequences)


def _passed_to(function: str, code: str) -> frozenset[str]:
    """The sequences that the code passes to the function as literals."""
    return frozenset(re.findall(rf"\b{function}\('(?:public\.)?([^']+)'", code))


def note_hidden_last_values(plan: StatementPlan, sequences: frozenset[str]) -> None:
    plan.hidden_last_values = sorted(sequences.union(plan.hidden_last_values or ()))
    plan.needs_session = True


def _route_by_argument(plan: StatementPlan, call: pg.FuncCall, analysis: Analysis, schema: Schema) -> None:
    """Send the call of a function that stays within one key to that key's shard."""
    name = names(call.funcname)[-1]
    keyed = schema.keyed_routines[name]
    assert keyed.argument is not None
    direct = schema.usage_beyond_key(name)
    usage = direct.merged(schema.usage(direct.relations, direct.routines - {name}))
    uses_tables = schema.sharded_among(usage.relations) or schema.unsharded_among(usage.relations)
    if uses_tables or usage.traits & {"dynamic", "session", "home"}:
        raise unsupported(f"{name}() needs more than the shard of its key", "Move the rest to the application.")
    argument = _key_argument(call, keyed)
    key = analysis.key_value(argument, keyed.family)
    if key is not None:
        key.is_inserted = True
        if not any(one.HasField("named_arg_expr") for one in call.args):
            _follow_void_parameters(key, list(call.args), keyed, analysis)
        plan.keys.append(key)
    elif not analysis.is_key_column(argument, call, keyed.family):
        hint = f"Pass argument {keyed.argument + 1} as a literal, a parameter or a table's shard key column."
        raise unsupported(f"{name}() uses sharded tables, so the router must know its shard key", hint)
    is_volatile = "volatile" in usage.traits
    if key is not None or is_volatile:  # several shards may call a function for more rows than one server would
        plan.keyed_routine = name
    plan.uses_rows = True
    if is_volatile:
        plan.writes = plan.draws = True
    follow_settings(plan, usage)


def _follow_void_parameters(key: KeySource, arguments: list[pg.Node], keyed: KeyedRoutine, analysis: Analysis, start: int = 0) -> None:
    """Record where the key is if a parameter from `start` up to the key's position turns out to be void."""
    position = keyed.argument or 0
    for index in range(start, position + 1):
        if not arguments[index].param_ref.number or len(arguments) <= position + 1:
            continue
        remaining = arguments[:index] + arguments[index + 1 :]
        following = analysis.key_value(remaining[position], keyed.family)
        if following is not None:
            following.is_inserted = True
            if len(arguments) <= _VOID_ARGUMENTS_MAX:
                _follow_void_parameters(following, remaining, keyed, analysis, index)
        key.shifted.append((arguments[index].param_ref.number - 1, following))


def _key_argument(call: pg.FuncCall, keyed: KeyedRoutine) -> pg.Node:
    """The argument that has the key, given by name or by position. It is empty if the call omits it."""
    for position, argument in enumerate(call.args):
        if not argument.HasField("named_arg_expr"):
            if position == keyed.argument:
                return argument
        elif argument.named_arg_expr.name == keyed.parameter:
            return argument.named_arg_expr.arg
    return pg.Node()


def refuse_keyed_calls(node: pg.Node, schema: Schema) -> None:
    """For a statement that runs over gathered rows, away from the shards of their keys."""
    for call in find(node, pg.FuncCall):
        name = names(call.funcname)[-1]
        if name in schema.keyed_routines:
            hint = f"{ONE_KEY} Or join only on the shard key and to reference tables."
            raise unsupported(f"{name}() runs on the shard of its key, but this statement gathers rows from several", hint)


def refuse_field_calls(node: pg.Node, analysis: Analysis, schema: Schema) -> None:
    """PostgreSQL reads `(7).sent` as `sent(7)`, which is not routed. A field of that name is taken from a table's row or column."""
    scalars = {column for use in analysis.uses for column, type_name in use.table.columns.items() if type_name}
    for selection in find(node, pg.A_Indirection):
        name = names(selection.indirection)[0]
        operand = without_cast(selection.arg)
        if name == "currval" and (operand.HasField("a_const") or names(selection.arg.type_cast.type_name.names)[-1:] == ["regclass"]):
            raise unsupported("currval() differs between shards, so the router must see the call", "Write it as currval(sequence).")
        is_scalar = operand.a_const.HasField("ival") or not scalars.isdisjoint(names(operand.column_ref.fields)[-1:])
        if name in schema.keyed_routines and (is_scalar or operand.HasField("a_expr")):
            raise unsupported(f"{name}() uses sharded tables, so the router must know its shard key", f"Write the call as {name}(key).")


def reference_tables_of(usage: Usage, schema: Schema) -> list[str]:
    used = schema.tables.keys() if "dynamic" in usage.traits else usage.relations
    return sorted(name for name in used if name in schema.tables and schema.tables[name].reference)


def follow_settings(plan: StatementPlan, usage: Usage) -> None:
    plan.settings += [KeySource(TEXT, -1, name.encode()) for name in sorted(usage.settings)]
    plan.local &= not usage.settings


def apply_calls(plan: StatementPlan, analysis: Analysis, schema: Schema) -> bool:
    """Account for the functions that a statement calls. Returns whether it changed the statement."""
    changed = False
    for call in analysis.calls:
        *qualifier, name = names(call.funcname)
        if qualifier == ["pilotfish"] and name == EXACT_TEXT:
            continue
        if qualifier == ["pilotfish"]:
            raise unsupported("the functions in the schema pilotfish are internal", DIRECT)
        if name not in schema.routines and _CONNECTION_FUNCTIONS.fullmatch(name):
            plan.connection_function = name
        if name in schema.keyed_routines and schema.keyed_routines[name].argument is not None:
            _route_by_argument(plan, call, analysis, schema)
        elif name in schema.routines:
            apply_usage(plan, schema.usage(routines=[name]), schema, f"{name}()")
        elif name not in schema.functions:
            plan.unknown = plan.needs_home = True
        elif name == "set_config" and len(call.args) == 3:
            changed |= _set_config(plan, call, analysis)
        elif name in _CHANGED_SETTINGS:
            follow_settings(plan, Usage(settings=frozenset({_CHANGED_SETTINGS[name]})))
        elif name == "nextval":
            _draw(plan, call, analysis, schema)
        elif name in ("setval", "pg_advisory_unlock_all"):
            changed |= _redirect(plan, call, schema)
        elif _HIDDEN_QUERIES.fullmatch(name):
            apply_usage(plan, Usage(traits=frozenset({"dynamic"})), schema, f"{name}()")
        elif _SESSION_LOCKS.fullmatch(name):
            plan.pin = max(plan.pin, kinds.PINNED_WHILE_HELD)
            plan.needs_home = plan.needs_primary = plan.may_unpin = True
            plan.takes_session_lock |= name.startswith("pg_advisory_lock")
        elif _SESSION_STATE.fullmatch(name):
            plan.pin = kinds.PINNED
            plan.writes = plan.needs_home = True
        elif name in ("currval", "lastval"):
            plan.pin = kinds.PINNED
            plan.reads_last_value = plan.needs_primary = True
            if sequence := _sequence_of(call):
                plan.last_values.append(sequence)
                plan.depends_on_literals = True
        elif _HOME_FUNCTIONS.fullmatch(name) or name == "pg_notify":
            plan.writes = plan.needs_home = True
            plan.cannot_prepare |= name == "pg_notify"
        elif _CATALOG_FUNCTIONS.fullmatch(name):
            plan.prefers_home = True
    return changed


def calls_need_home(analysis: Analysis, schema: Schema) -> bool:
    """Whether a function in the statement must run on the home shard, or only once."""
    plan = StatementPlan(kinds.QUERY)
    called = [names(call.funcname) for call in analysis.calls]
    was_redirected = any(name[0] == "pilotfish" and name[-1] != EXACT_TEXT for name in called)
    if was_redirected or apply_calls(plan, analysis, schema):
        return True
    return plan.needs_home or bool(plan.settings or plan.pin or plan.keys)


def _set_config(plan: StatementPlan, call: pg.FuncCall, analysis: Analysis) -> bool:
    """Make the session follow a call of set_config. Returns whether it changed the call."""
    name, value, local = map(without_cast, call.args)
    if name.a_const.sval.sval == "jit":
        # asyncpg toggles it around type introspection. Making it local saves following it.
        call.args[-1].CopyFrom(expression("true"))
        return True
    if value.a_const.HasField("sval"):
        check_setting(name.a_const.sval.sval.lower(), value.a_const.sval.sval)
    source = analysis.literal(name, TEXT)
    if source is None:
        plan.pin, plan.needs_home = kinds.PINNED, True
        call.args[0].CopyFrom(_recording_name(call.args[0]))
    plan.local = local.a_const.boolval.boolval and (plan.local or not plan.settings)
    plan.settings.append(source or KeySource(TEXT, -1, COMPUTED_NAMES.encode()))
    plan.needs_primary = True
    return source is None


def _recording_name(name: pg.Node) -> pg.Node:
    """An expression that evaluates a setting's name once, adds it to `COMPUTED_NAMES` and returns it."""
    listed = f"pg_catalog.concat(pg_catalog.current_setting('{COMPUTED_NAMES}', true), ',', ({expression_sql(name)})::pg_catalog.text)"
    return expression(f"pg_catalog.split_part(pg_catalog.set_config('{COMPUTED_NAMES}', {listed}, true), ',', -1)")


def _sequence_of(call: pg.FuncCall) -> str:
    """The sequence that a call names with a literal, or the table that it passes to pg_get_serial_sequence. Otherwise empty."""
    argument = without_cast(call.args[0]) if call.args else pg.Node()
    if names(argument.func_call.funcname)[-1:] == ["pg_get_serial_sequence"]:
        return _sequence_of(argument.func_call)
    name: str = argument.a_const.sval.sval
    return name.removeprefix("public.").strip('"')


def _draw(plan: StatementPlan, call: pg.FuncCall, analysis: Analysis, schema: Schema) -> None:
    """A write to a sharded table draws from an interleaved sequence on its own shard. Every other nextval runs on the home shard."""
    sequence = _sequence_of(call)
    plan.drawn_for.append(sequence)
    writes_sharded_rows = any(use.table.key and use.written for use in analysis.uses)
    if sequence in schema.sequences and writes_sharded_rows:
        plan.depends_on_literals = True
    else:
        plan.needs_home = True
    plan.needs_primary = plan.writes = plan.draws = True


def _note_setval(plan: StatementPlan, schema: Schema) -> None:
    """setval runs on the home shard, and the router repeats it on the others for the sequences that they draw from."""
    plan.writes = plan.needs_home = plan.draws = True
    if schema.sequences:
        plan.sets_sequences = plan.needs_session = True


def _redirect(plan: StatementPlan, call: pg.FuncCall, schema: Schema) -> bool:
    """Make setval or pg_advisory_unlock_all call Pilotfish's own version, if needed. Returns whether it did."""
    name = names(call.funcname)[-1]
    if name == "setval":
        _note_setval(plan, schema)
        if not schema.sequences:
            return False
    else:
        plan.may_unpin = plan.prefers_home = True
    del call.funcname[:-1]  # the real pg_advisory_unlock_all would release the fence lock
    call.funcname.insert(0, pg.Node(string=pg.String(sval="pilotfish")))
    return True
