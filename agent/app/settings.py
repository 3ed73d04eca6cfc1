"""Loads `Settings` from YAML and the environment, compares versions for reloads, and masks secrets.

Loading reports every problem at once, each with its path (``services.web.endpoints[0]``) and line.
"""

import argparse
import codecs
import difflib
import hashlib
import os
import re
import typing
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import yaml

from agent.app.config_env import redact_substitutions, remember_templates, with_templates
from agent.app.config_shorthand import normalize
from agent.app.memory_defaults import container_limit, fit
from agent.app.pod_config import merge_over
from agent.app.published_secrets import REMEDY, exposed_local_secrets
from agent.app.registry import FEATURES
from agent.app.sidecar_auth import unchecked_calls
from agent.app.validate import contradictions
from agent.app.yaml_walk import Loader, Problem, Walker, hints_of
from agent.core.identity.config import IdentityConfig
from agent.core.layered import mark_explicit
from agent.core.pod_environment import BASE_CONFIG_VARIABLE
from agent.core.units import Size
from agent.fleet.identity.callers import injected_callers
from agent.framework.config import Settings
from agent.framework.exposure import exposures
from agent.framework.spec import resolve
from agent.proxy.routing.effective import with_effective_routes
from agent.proxy.routing.overrides import parse_overrides
from agent.runtime.log import Logger

FILE_BYTES_MAX = 4 * 1024 * 1024

OVERRIDES = {
    "PILOTFISH_AGENT_ID": ("agent", "id"),
    "PILOTFISH_AGENT_WORKLOAD": ("agent", "workload"),
    "PILOTFISH_AGENT_REGION": ("agent", "region"),
    "PILOTFISH_AGENT_ZONE": ("agent", "zone"),
    "PILOTFISH_LISTEN_EGRESS": ("listen", "egress"),
    "PILOTFISH_LISTEN_INGRESS": ("listen", "ingress"),
    "PILOTFISH_LISTEN_TRANSPARENT": ("listen", "transparent"),
    "PILOTFISH_LISTEN_ADMIN": ("listen", "admin"),
    "PILOTFISH_LISTEN_HEALTH": ("listen", "health"),
    "PILOTFISH_APPLICATION_ENDPOINTS": ("application", "endpoints"),
    "PILOTFISH_DISCOVERY_SERVER": ("discovery", "server"),
    "PILOTFISH_DISCOVERY_NAMESPACE": ("discovery", "namespace"),
    "PILOTFISH_DISCOVERY_NODE": ("discovery", "node"),
    "PILOTFISH_CACHE_SIZE": ("cache", "size"),
    "PILOTFISH_HEADERS_FORWARDED": ("headers", "forwarded"),
    "PILOTFISH_LOG_LEVEL": ("log", "level"),
    **{name: target for spec in FEATURES for name, target in spec.env.items()},
}
"""Environment overrides for per-pod values. Everything else belongs in the file."""
POLICY_OVERRIDES = {"PILOTFISH_PASSTHROUGH_POLICY": ("egress", "passthrough"), "PILOTFISH_INGRESS_POLICY": ("application",)}
"""Comma-separated ``block.field=value`` entries that override single fields of these sections."""
OPTIONAL = frozenset(section for spec in FEATURES for section, _ in spec.env.values())
"""Sections that the environment can change but not create."""
RESTART_SECTIONS = frozenset(("agent", "listen", "plugins", *(section for spec in FEATURES for section in spec.sections)))
RELOADABLE = frozenset(path for spec in FEATURES for path in spec.reloadable)
"""Fields of those sections that a reload can change."""
OTHER_VARIABLES = frozenset(
    {
        *("PILOTFISH_CONFIG", "PILOTFISH_MEMORY_LIMIT", "PILOTFISH_NATIVE", "PILOTFISH_TEST_BUILD", "PILOTFISH_TEST_REDIS"),
        *("PILOTFISH_API", "PILOTFISH_ADMIN", *(f"PILOTFISH_ACCESS_{name}" for name in ("TOKEN", "TOKEN_FILE", "CA", "CERT", "KEY"))),
        *("PILOTFISH_COORDINATOR", "PILOTFISH_TOKEN"),
    }
)
"""Known variables that are not overrides, including those for the SDK and for coordinator commands."""
_SERVICE_LINK = re.compile(
    r"PILOTFISH_(?:.+_)?(?:SERVICE_HOST|SERVICE_PORT(?:_.+)?|PORT(?:_[0-9]+_(?:TCP|UDP|SCTP)(?:_(?:ADDR|PORT|PROTO))?)?)"
)
"""Variables that Kubernetes injects for a Service named pilotfish or pilotfish-…, which the agent ignores."""


class ConfigError(Exception):
    """An invalid configuration. `problems` lists every error."""

    def __init__(self, source: str, problems: list[Problem]) -> None:
        super().__init__("\n".join(f"{source}: {problem}" for problem in problems))
        self.source = source
        self.problems = problems


class LoadedSettings(msgspec.Struct, frozen=True):
    """A valid configuration and the warnings about it."""

    settings: Settings
    warnings: list[Problem]
    empty: bool
    """The file holds only comments or whitespace."""
    unset: list[Problem]
    """References to variables that are not set."""
    published: list[Problem]
    """Secrets that were copied from the manual."""

    def log_warnings(self) -> None:
        log = Logger(self.settings.log.level, self.settings.log.format)
        if self.warnings:
            log.warning("configuration warning", warnings=[str(warning) for warning in self.warnings])


def add_config(parser: argparse.ArgumentParser) -> None:
    """Accept the configuration file as an argument, or as the `--config` option."""
    source = parser.add_mutually_exclusive_group()
    # An absent argument must not overwrite the option's value.
    source.add_argument("config", nargs="?", default=argparse.SUPPRESS, metavar="FILE", help="the same as --config")
    source.add_argument(
        "-c", "--config", type=Path, default=os.environ.get("PILOTFISH_CONFIG"), help="the YAML file (default: $PILOTFISH_CONFIG)"
    )


def load(path: Path, environ: Mapping[str, str]) -> Settings:
    """Read, check and complete a configuration. Raises `ConfigError` with every problem."""
    return read(path, environ).settings


def load_and_warn(path: Path, environ: Mapping[str, str]) -> Settings:
    """`load` for a server that is starting: also logs the warnings."""
    loaded = read_for_server(path, environ)
    loaded.log_warnings()
    return loaded.settings


def read_for_server(path: Path, environ: Mapping[str, str]) -> LoadedSettings:
    """`read`, but refuses what would make a publicly known text a secret. Other commands may lack the server's variables."""
    loaded = read(path, environ)
    if loaded.unset or loaded.published:
        raise ConfigError(str(path), loaded.unset + loaded.published)
    return loaded


def read(path: Path, environ: Mapping[str, str]) -> LoadedSettings:
    """`load`, with the warnings."""
    source = str(path)
    try:
        size = path.stat().st_size
        if size > FILE_BYTES_MAX:
            raise ConfigError(source, [Problem("", f"found {size} bytes, expected at most {FILE_BYTES_MAX}")])
        text = decode(path.read_bytes())
    except OSError as error:
        raise ConfigError(source, [Problem("", f"cannot be read: {error.strerror}")]) from error
    except UnicodeDecodeError as error:
        raise ConfigError(source, [Problem("", f"is not UTF-8: byte {error.start}")]) from error
    loaded = _parse(text, environ, source, container_limit())
    return msgspec.structs.replace(loaded, settings=_finalize(loaded.settings, path.parent))


def decode(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 with a byte order mark, which PowerShell writes."""
    return data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")


def _finalize(settings: Settings, directory: Path) -> Settings:
    """Resolve relative plugin paths against `directory`, and disable egress on a coordinator that has nothing to proxy."""
    replace = msgspec.structs.replace
    if settings.coordinator is not None and not settings.services and settings.egress.unmatched == "reject":
        settings = replace(settings, listen=replace(settings.listen, egress=None))
    plugins = tuple(replace(plugin, path=str(directory / plugin.path)) if plugin.path else plugin for plugin in settings.plugins)
    return replace(settings, plugins=plugins) if plugins else settings


def parse(text: str, environ: Mapping[str, str], source: str = "configuration") -> Settings:
    """`load` from text."""
    return _parse(text, environ, source).settings


def _compose(text: str, source: str) -> yaml.Node | None:
    try:
        node: yaml.Node | None = yaml.compose(text, Loader=Loader)
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        start = error.context_mark.line + 1 if error.context_mark else 0
        hints = _typing_hints(text)
        hint = hints.get(line) or hints.get(line - 1) or hints.get(start, "")
        if not hint and "flow" in (error.context or "") and "${" in "".join(text.splitlines()[line - 1 : line]):
            hint = "; put ${...} in quotes inside [ ] and { }"
        raise ConfigError(source, [Problem("", f"is not YAML: {error.problem}{hint}", line)]) from error
    except yaml.YAMLError as error:
        raise ConfigError(source, [Problem("", f"is not YAML: {str(error).splitlines()[0]}")]) from error
    except (RecursionError, UnicodeEncodeError) as error:
        raise ConfigError(source, [Problem("", "is not YAML: nested too deeply, or contains invalid characters")]) from error
    return node


_PASTE_MISTAKES = {
    "```": "a Markdown code fence: remove it",
    "\t": "a tab: use spaces",
    "\u00a0": "a non-breaking space (U+00A0): use a plain space",
    "\u202f": "a non-breaking space (U+202F): use a plain space",
    "\u3000": "an ideographic space (U+3000): use a plain space",
    "\u200b": "a zero-width space (U+200B): remove it",
    "\u201c": "typographic quotes: use straight quotes",
    "\u2018": "typographic quotes: use straight quotes",
}


def _typing_hints(text: str) -> dict[int, str]:
    """Name invisible or pasted characters, by line number. Comments are ignored."""
    present = [character for character in _PASTE_MISTAKES if character in text]
    return {
        number: f"; line {number} contains {_PASTE_MISTAKES[character]}"
        for number, line in enumerate(text.splitlines(), 1)
        for character in present
        if character in line.partition("#")[0]
    }


def _parse(text: str, environ: Mapping[str, str], source: str, memory_limit: int = 0) -> LoadedSettings:
    node = _compose(text, source)
    walker = Walker(environ)
    is_empty = node is None or node.tag.endswith(":null")
    if base := _compose(environ.get(BASE_CONFIG_VARIABLE, ""), f"${BASE_CONFIG_VARIABLE}"):
        node = merge_over(base, None if is_empty else node, walker)
    document = walker.read_document(node, Settings) if node is not None else {}
    if document is None:
        raise ConfigError(source, _explained(walker, text))
    origins = _override(walker, document, environ)
    if limit := environ.get("PILOTFISH_MEMORY_LIMIT"):
        memory_limit = walker.read_text(limit, Size, "$PILOTFISH_MEMORY_LIMIT")
    for spec in FEATURES:
        if spec.complete and isinstance(section := document.get(spec.name), dict):
            walker.warnings += [Problem(spec.name, message) for message in resolve(spec.complete)(section, environ)]
    walker.warnings += [Problem(where, message, _line(walker.lines, where)) for where, message in normalize(document)]
    problems = walker.problems
    try:
        settings = msgspec.convert(document, Settings)
    except msgspec.ValidationError as error:
        if not problems:  # a type constraint that the walker does not check
            message, _, where = str(error).partition(" - at `$")
            problems.append(Problem(where.rstrip("`").lstrip("."), message))
    else:
        mark_explicit(settings, document)
        unsure = {_section(problem.path) for problem in problems}
        for where, message in contradictions(settings):
            if _section(where) not in unsure:
                hint = f" (from ${origins[where]})" if where in origins else ""
                problems.append(Problem(where, message + hint, _line(walker.lines, where)))
        if not problems:
            remember_templates(document, walker.templates)
            exposed = [*exposures(settings, FEATURES, environ), *unchecked_calls(settings, environ)]
            walker.warnings += [Problem(where, message, _line(walker.lines, where)) for where, message in exposed]
            settings = fit(settings, memory_limit, walker.lines, origins)
            published = walker.published + [Problem(where, REMEDY, _line(walker.lines, where)) for where in exposed_local_secrets(settings)]
            return LoadedSettings(settings, walker.warnings, is_empty, walker.unset, published)
    raise ConfigError(source, _explained(walker, text))


def _explained(walker: Walker, text: str) -> list[Problem]:
    """The problems in file order, with their likely causes and without the values of variables."""
    hints = _typing_hints(text)
    causes = {warning.path: f"; {warning.message}" for warning in walker.warnings}
    problems = []
    for problem in walker.problems:
        message = redact_substitutions(problem.message, walker.templates.get(problem.path, "")) if walker.templates else problem.message
        problems.append(Problem(problem.path, message + causes.get(problem.path, "") + hints.get(problem.line, ""), problem.line))
    return sorted(problems, key=lambda problem: (problem.line, problem.path))


def _section(path: str) -> str:
    """Return a path's validation unit. If part of a unit is unreadable, its cross-field errors may be spurious."""
    parts = path.split(".")
    if parts[0] in ("application", "listen"):
        return "listen"
    return ".".join(parts[:2]) if parts[0] == "services" else parts[0]


def _line(lines: Mapping[str, int], path: str) -> int:
    """Return the line of a path, or of its nearest ancestor in the file."""
    while path and path not in lines:
        path = path[: max(path.rfind("."), path.rfind("["), 0)]
    return lines.get(path, 0) if path else 0


def _override(walker: Walker, document: dict[str, Any], environ: Mapping[str, str]) -> dict[str, str]:
    """Apply environment overrides to the document, and return the variable that set each path."""
    origins = {}
    for name, text in sorted(environ.items()):
        if not name.startswith("PILOTFISH_") or name in OTHER_VARIABLES or _SERVICE_LINK.fullmatch(name):
            continue
        if not text and name in OVERRIDES:
            continue  # Kubernetes passes a missing pod label as an empty value
        if name == "PILOTFISH_IDENTITY":
            _override_identity(walker, document, text, environ)
            continue
        if name == "PILOTFISH_SQL_ROUTER":
            _add_sql_listener(document, text)
            continue
        if name in POLICY_OVERRIDES:
            _override_policy(walker, document, name, text)
            continue
        setting = OVERRIDES.get(name)
        if setting is None:
            near = difflib.get_close_matches(name, OVERRIDES, 1, 0.8)
            hint = f"; did you mean {near[0]}?" if near else ""
            walker.warnings.append(Problem(f"${name}", f"unknown variable, ignored{hint}"))
            continue
        section, field = setting
        values: Any = document
        kind: Any = Settings
        for part in section.split("."):
            kind = _struct_of(hints_of(kind)[part])
            if section not in OPTIONAL:
                document.setdefault(part, {})
            values = values.get(part) if isinstance(values, dict) else None
        if section in OPTIONAL and not isinstance(values, dict):
            # A pod annotation sets this one, and the pod must also start outside the fleet.
            report = walker.warnings if name == "PILOTFISH_CONTROL_SERVICE" else walker.problems
            report.append(Problem(f"${name}", f"requires {section}, which is not configured"))
            continue
        kind = hints_of(kind)[field]
        if typing.get_origin(kind) is tuple or ("," in text and any(typing.get_origin(part) is tuple for part in typing.get_args(kind))):
            value: Any = [part.strip() for part in text.split(",") if part.strip()]
        else:
            value = walker.read_text(text, kind, f"${name}")
        if isinstance(values, dict) and value is not None:
            values[field] = value
            walker.templates.pop(f"{section}.{field}", None)
            origins[f"{section}.{field}"] = name
    return origins


def _override_identity(walker: Walker, document: dict[str, Any], text: str, environ: Mapping[str, str]) -> None:
    """Merge the injector's JSON into the `identity` section. The file's certificate replaces the issuer, and rules add up."""
    try:
        msgspec.json.decode(text, type=IdentityConfig)
        callers = injected_callers(environ)
    except msgspec.DecodeError as error:
        walker.problems.append(Problem("$PILOTFISH_IDENTITY", str(error)))
        return
    given, written = msgspec.json.decode(text), document.get("identity") or {}
    if written.get("certificate"):
        given.pop("issuer", None)
    if callers is not None:  # the identity feature adds them to the file's rules, because they can change while the agent runs
        given.pop("authorization", None)
    if given.get("authorization") and (policy := written.get("authorization")):
        given["authorization"] = {**policy, "rules": [*policy.get("rules", ()), *given["authorization"].get("rules", ())]}
    document["identity"] = written | given


def _add_sql_listener(document: dict[str, Any], router: str) -> None:
    """Relay the SQL router's usual loopback address to a shared router, unless the agent runs its own."""
    if router and document.get("database") is None:
        document.setdefault("services", {}).setdefault("pilotfish-sql", {"endpoints": [router]})
        document.setdefault("listen", {}).setdefault("tcp", {}).setdefault("pilotfish-sql", "127.0.0.1:15432")


def _override_policy(walker: Walker, document: dict[str, Any], name: str, text: str) -> None:
    try:
        blocks = parse_overrides(text.split(","))
    except ValueError as error:
        walker.problems.append(Problem(f"${name}", str(error)))
        return
    for block, fields in blocks.items():
        section = document
        for part in (*POLICY_OVERRIDES[name], block):
            section[part] = dict(section.get(part) or {})
            section = section[part]
        section.update(fields)


def _struct_of(kind: Any) -> Any:
    """Return a section's type, unwrapping an optional one."""
    return next((part for part in typing.get_args(kind) if part is not type(None)), kind)


def compare(old: Settings, new: Settings) -> tuple[list[str], list[str]]:
    """Return the changed paths, and those of them that need a restart."""
    changed: list[str] = []
    refused: list[str] = []
    for section in Settings.__struct_fields__:
        before, after = getattr(old, section), getattr(new, section)
        if before == after:
            continue
        if isinstance(before, dict):
            names = sorted(set(before) | set(after))
            changed.extend(f"{section}.{name}" for name in names if before.get(name) != after.get(name))
        elif isinstance(before, msgspec.Struct) and isinstance(after, msgspec.Struct):
            for field in before.__struct_fields__:
                if getattr(before, field) != getattr(after, field):
                    changed.append(f"{section}.{field}")
        else:
            changed.append(section)
    for path in changed:
        section = path.split(".")[0]
        if (section in RESTART_SECTIONS and path not in RELOADABLE) or path in ("cache.policy", "application"):
            refused.append(path)
    return changed, refused


_SECRET = re.compile(r"secret|passw|passphrase|pwd|token|key|credential|auth|cookie|signature", re.IGNORECASE)
_IN_URL = re.compile(r"(://[^/\s:@]*:)[^@\s/]+@")
_HEADER_RULES = frozenset({"request_headers", "response_headers", "headers"})


def redacted(settings: Settings) -> dict[str, Any]:
    """Return the running configuration for display, with secrets masked, including those in plugins and header rules."""
    services = {name: with_effective_routes(service) for name, service in settings.services.items()}
    application = with_effective_routes(settings.application) if settings.application is not None else None
    settings = msgspec.structs.replace(settings, services=services, application=application)
    plain = with_templates(msgspec.to_builtins(settings))
    for plugin in plain["plugins"]:
        plugin["config"] = _hide(plugin["config"])
    for spec in FEATURES:
        for path in spec.secrets:
            plain = _masked(plain, path.split("."))
    for service in [*plain["services"].values(), plain["application"] or {}]:
        _hide_headers(service)
    masked: dict[str, Any] = _without_passwords(plain)
    return masked


def _without_passwords(value: Any) -> Any:
    """Mask the passwords in URLs, recursively."""
    if isinstance(value, dict):
        return {key: _without_passwords(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_without_passwords(item) for item in value]
    return _IN_URL.sub(r"\1***@", value) if isinstance(value, str) else value


def _masked(value: Any, path: list[str]) -> Any:
    """A copy with the values at a `FeatureSpec.secrets` path masked."""
    if not path:
        return None if value is None else "***"
    if isinstance(value, dict):
        return {key: _masked(item, path[1:]) if path[0] in ("*", key) else item for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_masked(item, path[1:]) for item in value]
    return value


def _hide_headers(service: dict[str, Any]) -> None:
    for part in [service, *service.get("routes", ()), *(route["match"] for route in service.get("routes", ()))]:
        for rules in _HEADER_RULES.intersection(part):
            part[rules] = _hide(part[rules])


def _hide(value: Any, secret: bool = False) -> Any:
    """Mask values nested at any depth under a secret-looking key. Keys, such as header names, stay visible."""
    if isinstance(value, dict):
        return {key: _hide(item, secret or _SECRET.search(str(key)) is not None) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return "***" if secret else [_hide(item) for item in value]
    return "***" if secret else value


def fingerprint(settings: Settings) -> str:
    """Hash the configuration without per-pod values, so that identically configured agents get the same result."""
    plain: dict[str, Any] = redacted(settings)
    del plain["announce"]
    for section, field in OVERRIDES.values():
        values: Any = plain
        for part in section.split("."):
            values = values.get(part) if isinstance(values, dict) else None
        if isinstance(values, dict):
            values.pop(field, None)
    return hashlib.sha256(msgspec.json.encode(plain, order="deterministic")).hexdigest()[:12]
