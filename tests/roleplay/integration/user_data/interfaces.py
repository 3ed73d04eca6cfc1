"""For each interface: the operations that it has, and how to call a table's rows through it."""

import asyncio
import inspect
import io
import json
import re
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout

import httpx

from agent.cli.main import build_parser, main
from pilotfish import AsyncSidecar, Conflict, InvalidRequest, NotFound, Update
from pilotfish.adapters.langgraph import PilotfishStore
from pilotfish.adapters.openai_agents import PilotfishSession
from tests.across.integration.typescript.test_typescript_sdk import node
from tests.harness.wait import BOUND_S
from tests.roleplay.integration.user_data.operations import TEXT, Unnamed
from tests.roleplay.integration.user_data.world import Outcome, filled

REFUSALS = (400, 401, 403)


def methods_of(**objects):
    """The public methods that our own classes define."""
    return {
        f"{label}.{name}"
        for label, one in objects.items()
        for name, method in inspect.getmembers(one if inspect.isclass(one) else type(one), inspect.isfunction)
        if not name.startswith("_") and method.__module__.startswith("pilotfish.")
    }


def outcome_of(call):
    try:
        result = call()
        return Outcome(False, repr(next(result, None) if isinstance(result, Iterator) else result))
    except (NotFound, Conflict) as error:
        return Outcome(False, str(error))
    except (InvalidRequest, TypeError, ValueError, AttributeError) as error:
        return Outcome(True, repr(error))


# -- HTTP


def http_operations(world):
    paths = httpx.get(f"http://{world.api}/v1/openapi.json", trust_env=False, timeout=BOUND_S).json()["paths"]
    return {f"{method.upper()} {re.sub('{[^}]*}', '{}', path.removeprefix('/v1/'))}" for path in paths for method in paths[path]}


def http_name(row_name):
    return re.sub("USER|PERSONA(-own)?|notes", "{}", row_name)


def _send(world, client, name, row, user, persona):
    method, path = filled(name, user, persona).split()
    body = filled(row.arguments[0], user, persona) if row.arguments else None
    query = {key: value for key, value in filled(row.options, user, persona).items() if value is not None}
    world.model.request = None
    response = client.request(method, f"/v1/{path}", json=body, params=query)
    assert response.status_code < 500 and response.status_code != 429, (name, response.text)
    lacks_name = user is None and "USER" in name
    has_no_route = response.status_code in (404, 405) and (lacks_name or "this listener serves only" in response.text)
    return Outcome(response.status_code in REFUSALS or has_no_route, f"{response.text} {world.model.request}")


def call_http(world, table, user, persona):
    with httpx.Client(base_url=f"http://{world.api}", trust_env=False, timeout=BOUND_S) as client:
        for name, row in table.items():
            if user is not None or row.unnamed is not Unnamed.LISTING:
                yield name, _send(world, client, name, row, user, persona)


def call_with_token(world, table, user, persona):
    """The user's token has every grant, and each request asks for Ann's data."""
    personas = dict.fromkeys({persona, f"{persona}-own"} - {user}, "write")  # no token may name a persona like its user
    grants = {
        "conversations": personas,
        "memories": personas,
        "conversations_by_prefix": {"mira": "write"},
        "collections": {"notes": "write"},
    }
    flags = dict.fromkeys(("export", "erase", "lore", "imports", "manage_memory"), True)
    headers = {"Authorization": f"Bearer {world.sidecar.user_token(user, **grants, **flags)}"} if user else {}
    with httpx.Client(base_url=f"http://{world.browser_listener}", headers=headers, trust_env=False, timeout=BOUND_S) as client:
        for name, row in table.items():
            yield name, _send(world, client, name, row, "ann", persona)


# -- the SDKs


def _python_objects(sidecar, user, persona):
    personas = {"persona": sidecar.persona(persona), "own_persona": sidecar.persona(f"{persona}-own")}
    return {**personas, "sidecar": sidecar, "documents": sidecar.documents, "document": sidecar.documents.document("notes", user or "none")}


def python_operations(world):
    objects = _python_objects(world.sidecar, "ann", "mira")
    del objects["own_persona"]
    return methods_of(**objects)


def call_python(world, table, user, persona):
    objects = _python_objects(world.sidecar, user, persona)
    for name, row in table.items():
        owner, method = name.split(".")
        if not hasattr(objects[owner], method) or (user is None and row.unnamed in (Unnamed.ADDRESSED, Unnamed.LISTING)):
            continue
        arguments = [Update().set("more", TEXT) if one == "UPDATE" else one for one in filled(row.arguments, user, persona)]

        def call(method=getattr(objects[owner], method), arguments=arguments, row=row):  # noqa: B008
            result = method(*arguments, **filled(row.options, user, persona))
            if hasattr(result, "__enter__") and not isinstance(result, Iterator):
                with result as entered:
                    return getattr(entered, "context", None)
            return result

        yield name, outcome_of(call)


_TYPESCRIPT = """
    import { Sidecar, Update } from "pilotfish-sdk";
    const { user, persona, calls } = JSON.parse(process.env.CALLS, (_, value) => value ?? undefined);
    const sidecar = new Sidecar({ timeout_s: 60 });
    const { documents } = sidecar;
    const personas = { persona: sidecar.persona(persona), own_persona: sidecar.persona(`${persona}-own`) };
    const objects = { ...personas, sidecar, documents, document: documents.document("notes", user ?? "none") };
    const snake = (name) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    const methods = new Map();
    for (const [owner, object] of Object.entries(objects)) {
      for (let type = Object.getPrototypeOf(object); type !== Object.prototype; type = Object.getPrototypeOf(type)) {
        for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(type))) {
          if (typeof value === "function" && name !== "constructor") methods.set(`${owner}.${snake(name)}`, value.bind(object));
        }
      }
    }
    const outcomes = {};
    for (const [name, given, entries] of calls.filter(([name]) => methods.has(name))) {
      const values = Array.from(given, (one) => (one === "UPDATE" ? new Update().set("more", 1) : one));
      const options = Object.fromEntries(entries.map(([key, value]) => [key, value]));
      try {
        let result = await methods.get(name)(...values, options);
        await (result?.reply ?? result)?.finish?.();
        if (result?.next) {
          const iterator = result;
          result = await iterator.next();
          await iterator.return();
        }
        outcomes[name] = [false, JSON.stringify(result?.context ?? (result?.finish ? null : result) ?? null)];
      } catch (error) {
        if (!["InvalidRequest", "TypeError", "NotFound", "Conflict"].includes(error.name)) throw error;
        outcomes[name] = [["InvalidRequest", "TypeError"].includes(error.name), String(error)];
      }
    }
    console.log(JSON.stringify({ methods: [...methods.keys()], outcomes }));
    await sidecar.close();
"""


def _run_typescript(world, calls, user, persona):
    variables = {"PILOTFISH_API": world.api, "CALLS": json.dumps({"user": user, "persona": persona, "calls": calls})}
    return json.loads(node(world.application(), "--input-type=module", "--eval", _TYPESCRIPT, **variables).splitlines()[-1])


def typescript_operations(world):
    return {name for name in _run_typescript(world, [], "ann", "mira")["methods"] if not name.startswith("own_persona.")}


def call_typescript(world, table, user, persona):
    rows = {name: row for name, row in table.items() if user or row.unnamed not in (Unnamed.ADDRESSED, Unnamed.LISTING)}
    calls = [(name, filled(row.arguments, user, persona), [*filled(row.options, user, persona).items()]) for name, row in rows.items()]
    for name, outcome in _run_typescript(world, calls, user, persona)["outcomes"].items():
        yield name, Outcome(*outcome)


# -- adapters, the manager and the CLI


def adapter_operations(world):
    return methods_of(store=PilotfishStore, session=PilotfishSession)


def call_adapters(world, table, user, persona):
    async def in_session(method, arguments):
        async with AsyncSidecar(world.api, timeout_s=BOUND_S) as sidecar:
            return await getattr(PilotfishSession(sidecar.persona(persona), f"{user}/inn", user=user), method)(*arguments)

    for name, row in table.items():
        owner, method = name.split(".")
        arguments, options = filled((row.arguments, row.options), user, persona)

        def call(owner=owner, method=method, arguments=arguments, options=options):
            return getattr(world.store, method)(*arguments, **options) if owner == "store" else asyncio.run(in_session(method, arguments))

        yield name, outcome_of(call)


def _manager_objects(world):
    return {"memories": world.manager.ai_consensus_manager, "cache": world.manager.cache_manager}


def manager_operations(world):
    return methods_of(**_manager_objects(world))


def call_manager(world, table, user, persona):
    for name, row in table.items():
        owner, method = name.split(".")
        arguments, options = filled((row.arguments, row.options), user or "", persona)
        work = getattr(_manager_objects(world)[owner], method)(*arguments, **options)
        yield name, outcome_of(lambda work=work: asyncio.run(work))


def cli_operations(world):
    parsers = {group: build_parser(group) for group in ("documents", "characters")}
    return {"usage", *(f"{group}.{name}" for group, parser in parsers.items() for name in parser._subparsers._group_actions[0].choices)}


def call_cli(world, table, user, persona):
    chat_file = world.folder / "chat.jsonl"
    lines = [{"chat_metadata": {}}, {"name": "You", "is_user": True, "send_date": "2025-01-01T10:00:00Z", "mes": TEXT}]
    chat_file.write_text("\n".join(map(json.dumps, lines)))
    for name, row in table.items():
        words = [word.replace("CHAT_FILE", str(chat_file)) for word in filled(row.arguments, user or "", persona)]
        if user is None and row.unnamed is not Unnamed.REFUSED:
            continue
        output = io.StringIO()
        with redirect_stdout(output), redirect_stderr(output):
            try:
                code = main([*name.split(), *words, "--api", world.api])
            except SystemExit as ending:
                code = ending.code
        yield name, Outcome(code != 0, output.getvalue())
