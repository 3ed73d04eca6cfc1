"""Builds SQL from t-strings, so that no value enters a statement unquoted.

The formats are psycopg's, so `render` and psycopg accept the same templates: `{value}`, `{name:i}` for an identifier, and `{template:q}`
for nested SQL. psycopg sends a plain `{value}` as a parameter. Where PostgreSQL allows none, as in DDL, write `{value:l}`.
"""

from collections.abc import Iterable
from string.templatelib import Interpolation, Template


def render(template: Template) -> str:
    """The text of a statement, for the router's own connections and the log of schema changes."""
    if not isinstance(template, Template):
        raise TypeError(f"SQL must be a t-string, not {type(template).__name__}")
    return "".join([part if isinstance(part, str) else _quoted(part) for part in template])


def _quoted(part: Interpolation[object]) -> str:
    match part.value, part.format_spec, part.conversion:
        case str(text), "" | "l", None:
            return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
        case int(number) | float(number), "" | "l", None:
            return f"({number})" if number < 0 else str(number)  # two minus signs would start a comment
        case str(name), "i", None:
            return identifier(name)
        case Template() as nested, "q", None:
            return render(nested)
    raise TypeError(f"cannot put {part.expression}, a {type(part.value).__name__}, into SQL with the format {part.format_spec!r}")


def verbatim(sql: str) -> Template:
    """Text that is SQL already: a user's statement, a file of this package, or what the server or the planner has generated."""
    return Template(sql)


def joined(parts: Iterable[Template], separator: Template = t", ") -> Template:
    items: list[str | Interpolation[object]] = []
    for position, part in enumerate(parts):
        if position:
            items += separator
        items.append(Interpolation(part, "part", None, "q"))
    return Template(*items)


def literals(values: Iterable[str]) -> Template:
    return joined(t"{value}" for value in values)


def identifiers(names: Iterable[object]) -> Template:
    return joined(t"{name:i}" for name in names)


def text_array(values: Iterable[str]) -> Template:
    return t"ARRAY[{literals(values):q}]::pg_catalog.text[]"


def identifier(*parts: str) -> str:
    """A qualified name as text, for the planner's expressions and for values of type regclass."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)
