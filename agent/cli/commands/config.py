"""`pilotfish config`: generate the configuration's JSON schema and the reference pages."""

import argparse
import ast
import inspect
import json
import sys
import types
import typing
from typing import Any

import msgspec

from agent.app.registry import FEATURES
from agent.framework.config import Settings

_PATTERNS = {
    "duration": r"^[0-9]+(\.[0-9]+)?\s*([nuµm]?s|[mhd])?$|^([0-9]+(\.[0-9]+)?([nuµm]?s|[mhd]) ?){2,7}$",
    "size": r"^[0-9]+(\.[0-9]+)?\s*([kKmMgGtT]i?)?[bB]?$",
    "share": r"^[0-9]+(\.[0-9]+)?\s*%?$",
}
EVERYDAY = {
    "agent.region": "Say where the agent runs",
    "agent.zone": "Prefer endpoints in the same zone",
    "listen.egress": "Choose where the application sends its requests",
    "listen.admin": "Choose where `/metrics`, `/status` and the health checks are served",
    "services.NAME.hosts": "Select the requests that go to a service",
    "services.NAME.endpoints": "List the service's instances",
    "services.NAME.cache.enabled": "Cache its responses",
    "services.NAME.timeouts": "Limit how long a request may take",
    "services.NAME.retries.attempts": "Set how often a failed request is retried",
    "services.NAME.balance.policy": "Choose how requests are spread",
    "services.NAME.rate_limits": "Limit requests or model tokens",
    "services.NAME.routes": "Route by path or header, or split traffic",
    "services.NAME.model_api": "Balance and meter a model server",
    "egress.unmatched": "Pass or refuse requests for other hosts",
    "cache.size": "Bound the memory of the HTTP cache",
    "log.level": "Log more or less",
    "log.format": "Log text instead of JSON",
    "cluster.name": "Join other agents",
    "cluster.seeds": "List the agents to contact when joining",
    "cluster.keyring_file": "Encrypt their gossip",
    "api.listen": "Choose where the SDKs connect",
    "access.tokens": "Require credentials",
    "documents.data": "Store documents, personas and rooms in a folder",
    "documents.postgres": "Store them in PostgreSQL instead",
    "documents.role": "Use a region's documents without storing any",
    "documents.collections.NAME.consistency": "Choose a collection's consistency level",
    "completions.upstream": "Choose the model server behind the completions endpoint",
    "completions.personas": "Define the characters that chat clients can talk to",
    "rooms.browser.origins": "Let your site's pages connect",
    "rooms.browser.secrets": "Sign their user tokens",
    "consensus.data": "Keep keys and locks on disk",
    "consensus.bootstrap": "Name the first members of the consensus group",
    "tiers.l2.nodes": "Share the cache through Redis",
}
"""The settings with which the configuration reference opens. `NAME` stands for a name of the user's choice."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("what", choices=("schema", "reference", "plugins", "metrics", "endpoints"), help="document to print")


def run(args: argparse.Namespace) -> int:
    if args.what == "metrics":
        from agent.app.reference import page

        print(page(), end="")
        return 0
    if args.what == "endpoints":
        from agent.features.coordinator.feature import endpoints

        print(endpoints(FEATURES), end="")
        return 0
    print({"schema": schema_text, "reference": reference, "plugins": plugins_reference}[args.what](), end="")
    return 0


def schema_text() -> str:
    """Generate config/pilotfish.schema.json."""

    schema = msgspec.json.schema(Settings)
    for struct in structs():
        definition = schema["$defs"][struct.__name__]
        if "description" in definition:  # msgspec before 0.22 leaves a docstring's indentation in it
            definition["description"] = inspect.cleandoc(definition["description"])
        docs = field_docs(struct)
        hints = typing.get_type_hints(struct, include_extras=True)
        for name, field_schema in definition["properties"].items():
            if spellings := _unit_spellings(hints[name]):
                default = {"default": field_schema["default"]} if "default" in field_schema else {}
                field_schema.clear()
                field_schema.update({"anyOf": spellings, **default})
            if docs.get(name):
                field_schema["description"] = docs[name]
    schema["$defs"]["Settings"]["patternProperties"] = {"^x-": {}}
    schema["title"] = "Pilotfish agent configuration"
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"


def _unit_spellings(kind: Any) -> list[dict[str, Any]]:
    """The schemas of a quantity, which may be optional: a number, or text with its unit. Empty for any other type."""
    if typing.get_origin(kind) is typing.Annotated:
        unit = (kind.__metadata__[0].extra or {}).get("unit")
        return [{"type": "number", "minimum": 0}, {"type": "string", "pattern": _PATTERNS[unit]}] if unit in _PATTERNS else []
    match typing.get_args(kind):
        case (required, types.NoneType) if spellings := _unit_spellings(required):
            return [*spellings, {"type": "null"}]
    return []


def structs(root: type[msgspec.Struct] = Settings) -> list[type[msgspec.Struct]]:
    """Return every struct in a configuration, in depth-first order from the root."""
    found: list[type[msgspec.Struct]] = []

    def visit(kind: Any) -> None:
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            if kind not in found:
                found.append(kind)
                for hint in typing.get_type_hints(kind).values():
                    visit(hint)
        else:
            for part in typing.get_args(kind):
                visit(part)

    visit(root)
    return found


def field_docs(struct: type[msgspec.Struct]) -> dict[str, str]:
    """Extract each field's docstring from the source, including those of inherited fields."""
    tree = ast.parse(inspect.getsource(struct)).body[0]
    assert isinstance(tree, ast.ClassDef)
    docs: dict[str, str] = {}
    for base in struct.__bases__:
        if issubclass(base, msgspec.Struct) and base.__struct_fields__:
            docs |= field_docs(base)
    last = ""
    for node in tree.body:
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            last = node.target.id
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and last:
            docs[last] = " ".join(str(node.value.value).split())
            last = ""
    return docs


def reference() -> str:
    """Generate docs/reference/configuration.md."""
    parts = [
        "# Configuration reference",
        "",
        "Generated by `pilotfish config reference`; do not edit. The file is YAML; unknown keys, wrong types and contradictions "
        "are errors. [Configuration syntax](configuration-syntax.md) covers units, variables, anchors and limits.",
        *_everyday_section(),
    ]
    for struct in structs():
        parts += _section(struct, "##")
    return "\n".join(parts) + "\n"


def _everyday_section() -> list[str]:
    lines = ["", "## Everyday settings", "", "Most deployments need only these. The rest of this page lists every setting.", ""]
    lines += ["| setting | use it to |", "|---|---|"]
    lines += [f"| `{path}` | {purpose} |" for path, purpose in EVERYDAY.items()]
    return lines


def plugins_reference() -> str:
    """Generate docs/reference/plugins-configuration.md."""
    from agent.proxy.plugins.loader import bundled_names, find_plugin_class

    parts = [
        "# Configuration of the bundled plugins",
        "",
        (
            "Generated by `pilotfish config plugins`; do not edit. These settings go under a plugin's `config` key, as shown in "
            "[plugins](../guides/plugins.md). [PluginConfig](configuration.md#pluginconfig) lists the keys common to all plugins."
        ),
    ]
    seen: list[type[msgspec.Struct]] = []
    for name in bundled_names():
        cls = find_plugin_class(name, "", name)
        text = (sys.modules[cls.__module__].__doc__ or "").strip()
        parts += ["", f"## {name}", "", *text.splitlines()]
        for struct in structs(cls.Config):
            if struct not in seen:
                seen.append(struct)
                parts += _section(struct, "###")
    return "\n".join(parts) + "\n"


def _section(struct: type[msgspec.Struct], level: str) -> list[str]:
    """A heading and a table for one struct."""
    parts = [
        "",
        f"{level} {struct.__name__}",
        "",
        " ".join((struct.__doc__ or "").split()),
        "",
        "| field | type | default | meaning |",
        "|---|---|---|---|",
    ]
    docs = field_docs(struct)
    hints = typing.get_type_hints(struct, include_extras=True)
    for field in msgspec.structs.fields(struct):
        text = docs.get(field.name, "").replace("|", "\\|")
        parts.append(f"| `{field.name}` | {_type_text(hints[field.name])} | {_default_text(field)} | {text} |")
    return parts


def _type_text(kind: Any) -> str:
    origin = typing.get_origin(kind)
    if origin is typing.Annotated:
        unit = (kind.__metadata__[0].extra or {}).get("unit")
        return unit or _type_text(kind.__origin__)
    if origin is typing.Literal:
        return " or ".join(f"`{option}`" for option in typing.get_args(kind))
    if origin is tuple:
        return f"list of {_type_text(typing.get_args(kind)[0])}"
    if origin is dict:
        return f"map to {_type_text(typing.get_args(kind)[1])}"
    if typing.get_args(kind):
        return " or ".join(_type_text(part) for part in typing.get_args(kind) if part is not type(None))
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return f"[{kind.__name__}](#{kind.__name__.lower()})"
    return {str: "text", int: "integer", float: "number", bool: "true/false"}.get(kind, "any")


def _default_text(field: msgspec.structs.FieldInfo) -> str:
    if field.required:
        return "required"
    if field.default is msgspec.NODEFAULT:
        return "empty"
    if field.default is None:
        return "none"
    if isinstance(field.default, msgspec.Struct):
        return "see type"
    if isinstance(field.default, tuple):
        return ", ".join(f"`{item}`" for item in field.default) or "empty"
    return f"`{field.default}`" if field.default != "" else "empty"
