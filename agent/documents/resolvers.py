"""Built-in conflict resolvers, and the loading of custom ones."""

from collections.abc import Callable
from pkgutil import resolve_name
from typing import Any, Final

from msgspec.json import encode

ENTRY_POINTS: Final = "pilotfish.resolvers"


def union(values: list[Any]) -> object:
    """Merge objects by key, the latest value winning, or lists without duplicates."""
    if all(isinstance(value, dict) for value in values):
        return {key: item for value in values for key, item in value.items()}
    by_encoding: dict[bytes, object] = {}
    for value in values:
        items = value if isinstance(value, list) else [value]
        by_encoding.update((encode(item), item) for item in items)
    return list(by_encoding.values())


BUILT_IN: Final[dict[str, Callable[[list[Any]], Any]]] = {"latest": lambda values: values[-1], "min": min, "max": max, "union": union}


def load_resolver(name: str) -> Callable[[list[Any]], Any]:
    """Find a resolver by its built-in name, its entry point or `module:function`. Raises ValueError."""
    if name in BUILT_IN:
        return BUILT_IN[name]
    from importlib.metadata import entry_points  # slow to import

    expected = f"found {name!r}, expected {', '.join(BUILT_IN)}, a {ENTRY_POINTS} entry point or module:function"
    try:
        resolver: object = resolve_name(name) if ":" in name else entry_points(group=ENTRY_POINTS)[name].load()
    except KeyError:
        raise ValueError(expected) from None
    except Exception as error:  # importing runs the plugin's code
        raise ValueError(f"{expected} ({type(error).__name__}: {error})") from None
    if not callable(resolver):
        raise ValueError(expected)
    return resolver
