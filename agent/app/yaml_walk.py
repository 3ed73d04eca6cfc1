"""Converts YAML nodes to plain values according to their target types, collecting every problem with its path and line.

Aliases, merge keys and variables count against the limits each time they are used. No document raises an exception.
"""

import difflib
import functools
import math
import re
import types
import typing
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
import yaml

from agent.app.config_env import expand
from agent.app.published_secrets import PUBLISHED, REMEDY
from agent.app.removed_settings import REMOVED_SETTINGS
from agent.core.units import BOOLEANS, quantity
from agent.runtime.redaction import redact, redact_config_error

NODES_MAX = 200_000
CHARACTERS_MAX = 16 * 1024 * 1024
PROBLEMS_MAX = 1000
DEPTH_MAX = 64
"""Maximum nesting of free-form values (plugin settings) and merges. It also stops recursive aliases."""


class Problem(msgspec.Struct, frozen=True):
    """One configuration error or warning."""

    path: str
    message: str
    """What was found and what was expected."""
    line: int = 0
    """1-based, or 0 if unknown."""

    def __str__(self) -> str:
        where = f" (line {self.line})" if self.line else ""
        return f"{redact(self.path) or 'file'}{where}: {redact_config_error(self.message)}"


class Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc] # chosen at run time
    """A YAML 1.2 core schema loader: ``on``, ``yes`` and ``1:30`` are strings.

    It uses libyaml if available, which is 15 times as fast. That matters because reloads parse while the agent serves traffic.
    """


_BOOL = re.compile(r"true|True|TRUE|false|False|FALSE")
_INT = re.compile(r"[-+]?[0-9]{1,30}|0o[0-7]{1,30}|0x[0-9a-fA-F]{1,30}")
_FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
_NULL = re.compile(r"~|null|Null|NULL|")

Loader.yaml_implicit_resolvers = {}
for _tag, _pattern, _first in (
    ("bool", _BOOL, "tTfF"),
    ("int", _INT, "-+0123456789"),
    ("float", _FLOAT, "-+.0123456789"),
    ("merge", re.compile("<<"), "<"),
    ("null", _NULL, ["~", "n", "N", ""]),
):
    Loader.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(f"(?:{_pattern.pattern})$"), list(_first))


class _LimitError(Exception):
    """Ends the walk. The problem is already recorded."""


class _Expanded(yaml.ScalarNode):
    """A scalar after variable expansion. Its type comes from the setting, not from YAML quoting."""


class Walker:
    """Converts nodes to plain values according to their target types, collecting problems."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        self.problems: list[Problem] = []
        self.warnings: list[Problem] = []
        self.unset: list[Problem] = []
        """The warnings about unset variables. Only the server's own environment must have them."""
        self.published: list[Problem] = []
        """Secrets that were copied from the manual."""
        self.lines: dict[str, int] = {}
        self.templates: dict[str, str] = {}
        """The original text of each expanded value, by path."""
        self._environ = environ
        self._count = 0
        self._characters = 0

    def read_document(self, node: yaml.Node, kind: type[msgspec.Struct]) -> dict[str, Any] | None:
        """Read a whole file. Returns None if it exceeds a limit."""
        try:
            return self.read(node, kind, "") or {}
        except _LimitError:
            return None

    def _add_problem(self, path: str, node: yaml.Node, message: str) -> None:
        self.problems.append(Problem(path, message, node.start_mark.line + 1))

    def _charge(self, path: str, node: yaml.Node, values: int, characters: int) -> None:
        self._count += values
        self._characters += characters
        if self._count >= NODES_MAX:
            self._add_problem(path, node, f"more than {NODES_MAX} values (aliases count each time)")
        elif self._characters > CHARACTERS_MAX:
            self._add_problem(path[:200], node, f"more than {CHARACTERS_MAX} characters (aliases and variables count each time)")
        elif len(self.problems) >= PROBLEMS_MAX:
            self._add_problem(path, node, f"stopped after {PROBLEMS_MAX} problems")
        else:
            return
        raise _LimitError

    def _visit(self, node: yaml.Node, path: str) -> yaml.Node:
        """Count a node against the limits and expand its variables. Aliases share nodes, so the original is not modified."""
        text = node.value if isinstance(node, yaml.ScalarNode) else ""
        self._charge(path, node, 1, len(path) + len(text))
        self._check_published(text, path, node)
        if "${" not in text or not isinstance(node, yaml.ScalarNode) or isinstance(node, _Expanded):
            return node

        def warn(message: str) -> None:
            if len(self.warnings) < PROBLEMS_MAX:
                self.warnings.append(Problem(path, message, node.start_mark.line + 1))

        def on_unset(message: str) -> None:
            warn(f"{message}, and an agent does not start without it")
            if len(self.unset) < PROBLEMS_MAX:
                remedy = "set it, give a default as in ${NAME:-default}, or write $${NAME} for the text itself"
                self.unset.append(Problem(path, f"{message}; {remedy}", node.start_mark.line + 1))

        pieces = []
        for piece in expand(text, self._environ, warn, on_unset):
            self._charge(path, node, 1, len(piece))
            pieces.append(piece)
        expanded = "".join(pieces)
        if expanded != text:
            self.templates[path] = text
            self._check_published(expanded, path, node)
        return _Expanded(node.tag, expanded, node.start_mark, node.end_mark, node.style)

    def _check_published(self, text: str, path: str, node: yaml.Node) -> None:
        if text in PUBLISHED and all(problem.path != path for problem in self.published):
            self.published.append(Problem(path, REMEDY, node.start_mark.line + 1))

    def entries(self, node: yaml.Node | None) -> list[tuple[yaml.Node, yaml.Node]]:
        """A mapping's entries with ``<<`` resolved. Nothing for another node, or beyond a limit, which is recorded as a problem."""
        try:
            return self._pairs(node, "") if isinstance(node, yaml.MappingNode) else []
        except _LimitError:
            return []

    def _pairs(self, node: yaml.Node, path: str, depth: int = 0) -> list[tuple[yaml.Node, yaml.Node]]:
        """A mapping's entries with ``<<`` resolved: its own keys win, then those of the earliest merged mapping."""
        if depth > DEPTH_MAX:
            self._add_problem(path, node, f"merges are more than {DEPTH_MAX} levels deep (or a mapping merges itself)")
            raise _LimitError
        pairs = []
        sources: list[yaml.Node] = []
        for key, value in node.value:
            if key.tag == "tag:yaml.org,2002:merge":
                self._charge(path, key, 1, 0)
                sources += value.value if isinstance(value, yaml.SequenceNode) else [value]
                self._charge(path, key, len(value.value) if isinstance(value, yaml.SequenceNode) else 0, 0)
            else:
                pairs.append((key, value))
        taken = {_identity(key) for key, _ in pairs} if sources else set()
        for source in sources:
            merged = []
            if isinstance(source, yaml.MappingNode):
                merged = self._pairs(source, path, depth + 1)
            else:
                self._add_problem(path, source, f"found {_describe(source)} after <<, expected a mapping or a list of mappings")
            self._charge(path, source, len(merged), 0)
            pairs += [(key, value) for key, value in merged if _identity(key) not in taken]
            taken.update(_identity(key) for key, _ in merged)
        return pairs

    def read(self, node: yaml.Node, kind: Any, path: str) -> Any:
        node = self._visit(node, path)
        self.lines[path] = node.start_mark.line + 1
        if typing.get_origin(kind) is typing.Annotated:
            meta = kind.__metadata__[0]
            unit = (meta.extra or {}).get("unit", "")
            value = self._plain(node, kind.__origin__, path, unit)
            return self._bounded(node, value, meta, path)
        return self._plain(node, kind, path, "")

    def read_text(self, text: str, kind: Any, path: str) -> Any:
        """Like `read`, for text from outside the file, such as an environment variable."""
        mark = yaml.Mark(path, 0, -1, 0, None, 0)
        try:
            return self.read(_Expanded("tag:yaml.org,2002:str", text, mark, mark, style='"'), kind, path)
        except _LimitError:
            return None

    def _plain(self, node: yaml.Node, kind: Any, path: str, unit: str) -> Any:
        origin = typing.get_origin(kind)
        if origin is typing.Union or origin is types.UnionType:
            return self._union(node, typing.get_args(kind), path)
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            return self._struct(node, kind, path)
        if origin is tuple:
            if not isinstance(node, yaml.SequenceNode):
                self._add_problem(path, node, f"found {_describe(node)}, expected a list")
                return None
            return [self.read(item, typing.get_args(kind)[0], f"{path}[{index}]") for index, item in enumerate(node.value)]
        if origin is dict or kind is dict:
            return self._mapping(node, typing.get_args(kind)[1], path)
        if kind is Any:
            return self._untyped(node, path, 1)
        return self._scalar(node, kind, path, unit)

    def _union(self, node: yaml.Node, kinds: tuple[Any, ...], path: str) -> Any:
        if node.tag == "tag:yaml.org,2002:null" and type(None) in kinds:
            return None
        rest = [kind for kind in kinds if kind is not type(None)]
        for kind in rest:
            bare = kind.__origin__ if typing.get_origin(kind) is typing.Annotated else kind
            is_struct = isinstance(bare, type) and issubclass(bare, msgspec.Struct)
            is_list = typing.get_origin(bare) is tuple
            if (
                (isinstance(node, yaml.MappingNode) and is_struct)
                or (isinstance(node, yaml.SequenceNode) and is_list)
                or (isinstance(node, yaml.ScalarNode) and not is_struct and not is_list)
            ):
                return self.read(node, kind, path)
        return self.read(node, rest[0], path)

    def _struct(self, node: yaml.Node, kind: type[msgspec.Struct], path: str) -> Any:
        if not isinstance(node, yaml.MappingNode):
            if node.tag == "tag:yaml.org,2002:null":
                return {}
            self._add_problem(path, node, f"found {_describe(node)}, expected a mapping with {', '.join(kind.__struct_fields__[:6])}, ...")
            return None
        hints = hints_of(kind)
        found: dict[str, Any] = {}
        seen: set[str] = set()
        for key_node, value_node in self._pairs(node, path):
            key = self._key(key_node, path)
            at = f"{path}.{key}" if path else key
            if not path and key.startswith("x-"):
                continue  # a place for anchors, as in Compose files
            if key in seen:
                self._add_problem(at, key_node, "the key appears twice")
            elif key in REMOVED_SETTINGS.get(kind.__name__, ()):
                self._add_problem(at, key_node, f"this setting is gone; delete it: {REMOVED_SETTINGS[kind.__name__][key]}")
            elif key and key not in hints:
                near = difflib.get_close_matches(key, list(hints), 1)
                hint = f"; did you mean {near[0]}?" if near else f", expected one of {', '.join(sorted(hints))}"
                self._add_problem(at, key_node, f"unknown key{hint}")
            elif key:
                seen.add(key)
                good = len(self.problems)
                value = self.read(value_node, hints[key], at)
                if value is not None or len(self.problems) == good:
                    found[key] = value  # invalid values are omitted, so that the rest can still be validated
        for field in msgspec.structs.fields(kind):
            if field.required and field.name not in seen:
                self._add_problem(f"{path}.{field.name}" if path else field.name, node, "is missing")
        return found

    def _key(self, node: yaml.Node, path: str) -> str:
        """Return a mapping key. For an invalid one, record a problem and return an empty string."""
        self._charge(path, node, 0, len(path) + len(node.value))
        if isinstance(node, yaml.ScalarNode) and node.value:
            return str(node.value)
        self._add_problem(path, node, f"found {_describe(node)} as a key, expected text")
        return ""

    def _mapping(self, node: yaml.Node, kind: Any, path: str) -> Any:
        if not isinstance(node, yaml.MappingNode):
            if node.tag == "tag:yaml.org,2002:null":
                return {}
            self._add_problem(path, node, f"found {_describe(node)}, expected a mapping")
            return None
        return self._items(node, path, lambda value, at: self.read(value, kind, at))

    def _items(self, node: yaml.Node, path: str, read: Callable[[yaml.Node, str], Any]) -> dict[str, Any]:
        """Convert a mapping whose keys are free. `read` takes each value's node and path."""
        found: dict[str, Any] = {}
        for key_node, value_node in self._pairs(node, path):
            key = self._key(key_node, path)
            at = f"{path}.{key}"
            if key in found:
                self._add_problem(at, key_node, "the key appears twice")
            if key:
                found[key] = read(value_node, at)
        return found

    def _untyped(self, node: yaml.Node, path: str, depth: int) -> Any:
        """Convert an untyped value to its JSON equivalent."""
        node = self._visit(node, path)
        if depth > DEPTH_MAX:
            self._add_problem(path, node, f"more than {DEPTH_MAX} levels deep (or an alias that leads to itself)")
            return None
        if isinstance(node, _Expanded) and (node.style or not (_BOOL.fullmatch(node.value) or _FLOAT.fullmatch(node.value))):
            return node.value
        if node.tag.endswith(":str") and isinstance(node, yaml.ScalarNode) and not isinstance(node, _Expanded):
            return node.value
        if isinstance(node, yaml.MappingNode):
            return self._items(node, path, lambda value, at: self._untyped(value, at, depth + 1))
        if isinstance(node, yaml.SequenceNode):
            return [self._untyped(item, f"{path}[{index}]", depth + 1) for index, item in enumerate(node.value)]
        tag = node.tag.rpartition(":")[2]
        for kind in (bool, int, float, str):
            value = _scalar_value(node, kind)
            if value is not None:
                return value
        if tag != "null":
            self._add_problem(
                path, node, f"found {_describe(node)} tagged {node.tag}, expected text, a number, true, false, a list or a mapping"
            )
        return None

    def _scalar(self, node: yaml.Node, kind: Any, path: str, unit: str) -> Any:
        if not isinstance(node, yaml.ScalarNode):
            self._add_problem(path, node, f"found {_describe(node)}, expected {_type_name(kind, unit)}")
            return None
        text = node.value
        if typing.get_origin(kind) is typing.Literal:
            options = typing.get_args(kind)
            for option in options:
                if str(option) == text:
                    return option
            self._add_problem(path, node, f"found {text!r}, expected {_type_name(kind, '')}")
            return None
        if unit in _UNITS:
            value = quantity(text, unit)
            if value is None:
                self._add_problem(path, node, f"found {text!r}, expected {_UNITS[unit]}")
            return value
        value = _scalar_value(node, kind)
        if value is None and kind is str and node.tag.rpartition(":")[2] in ("int", "float"):
            self._add_problem(path, node, f"found the number {text[:60]}, expected text: put it in quotes")
        elif value is None:
            self._add_problem(path, node, f"found {_describe(node)}, expected {_type_name(kind, unit)}")
        elif kind is float and not math.isfinite(value):
            self._add_problem(path, node, f"found {text[:60]}, expected a finite number")
            return None
        return value

    def _bounded(self, node: yaml.Node, value: Any, meta: msgspec.Meta, path: str) -> Any:
        if isinstance(value, int | float) and not isinstance(value, bool):
            unit = (meta.extra or {}).get("unit", "")
            maximum = meta.le if meta.le is not None else _UPPER_BOUNDS[unit]
            if meta.ge is not None and value < meta.ge:
                self._add_problem(path, node, f"found {node.value[:60]}, expected at least {meta.ge}")
                return None
            if value > maximum:
                self._add_problem(path, node, f"found {node.value[:60]}, expected at most {maximum}")
                return None
        return value


_UPPER_BOUNDS: Final = {"duration": 315_360_000, "size": 2**53, "share": 1, "": 2**31 - 1, "address": 0}
"""Default upper bounds: ten years, the largest exact float integer, and the largest value that every system call accepts."""


@functools.cache
def hints_of(kind: type[msgspec.Struct]) -> dict[str, Any]:
    """The fields of a struct with their annotated types."""
    return typing.get_type_hints(kind, include_extras=True)


def _identity(key: yaml.Node) -> object:
    return key.value if isinstance(key, yaml.ScalarNode) else key


def _scalar_value(node: yaml.Node, kind: Any) -> Any:
    """Convert a scalar to a bool, int, float or str, or return None if it does not fit the type."""
    if not isinstance(node, yaml.ScalarNode):
        return None
    text = node.value
    tag = node.tag.rpartition(":")[2]
    if kind is str:
        return text if tag in ("str", "merge") or node.style in ("'", '"') else None
    if isinstance(node, _Expanded):
        text, tag = text.strip(), getattr(kind, "__name__", "")
    elif node.style in ("'", '"'):
        return None
    if kind is bool:
        return BOOLEANS.get(text.lower()) if tag in ("bool", "str") else None
    if kind is int and tag == "int" and _INT.fullmatch(text):
        return int(text, 0) if text.startswith(("0x", "0o")) else int(text)
    if kind is float and tag in ("int", "float") and _FLOAT.fullmatch(text):
        return float(text)
    return None


_UNITS = {
    "duration": "a duration such as 250ms, 10s, 5m or a number of seconds",
    "size": "a size such as 64KiB, 10MB or a number of bytes",
    "share": "a share such as 0.2 or 20%",
}


def _type_name(kind: Any, unit: str) -> str:
    if unit in _UNITS:
        return _UNITS[unit]
    if typing.get_origin(kind) is typing.Literal:
        return f"one of {', '.join(map(str, typing.get_args(kind)))}"
    return {str: "text", int: "a whole number", float: "a number", bool: "true or false"}.get(kind, str(kind))


def _describe(node: yaml.Node) -> str:
    if isinstance(node, yaml.MappingNode):
        return "a mapping"
    if isinstance(node, yaml.SequenceNode):
        return "a list"
    return "nothing" if node.tag.endswith(":null") else repr(node.value)[:60]
