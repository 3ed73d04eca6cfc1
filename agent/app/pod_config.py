"""Merges a pod's ConfigMap over the injector's configuration for agents.

Mappings merge key by key, and any other value replaces the base's. The merge works on YAML nodes, so that errors keep the file's line
numbers, and variables in replaced values need not be set.
"""

from fnmatch import fnmatchcase
from typing import Final

import yaml

from agent.app.yaml_walk import Walker

_CLUSTER_CREDENTIALS: Final = frozenset({"keys", "keyring_file", "tls", "plaintext"})
_STORES: Final = frozenset({"data", "postgres"})
_EVERYTHING: Final = None
_REPLACES: Final[tuple[tuple[str, set[str], set[str] | None], ...]] = (
    ("access", {"tokens", "grants", "anonymous"}, {"tokens", "grants", "anonymous"}),
    ("consensus", {"data", "group"}, {"role", "hierarchy"}),
    ("database", {"shards"}, _EVERYTHING),
    ("documents", set(_STORES), {"role", *_STORES}),
    ("identity.authorization", {"rules"}, _EVERYTHING),
    ("services.*", {"endpoints", "discovered", "shards"}, _EVERYTHING),
    ("tiers.l[23]", {"nodes"}, _EVERYTHING),
    ("tiers.l[23]", {"username", "password", "password_file"}, {"url_file"}),
)
"""Section, keys of the file, and the base's keys that any of them drops. A mix would widen rights, or send credentials elsewhere."""
_NO_LINE: Final = yaml.Mark("", 0, -1, 0, None, 0)


def merge_over(base: yaml.Node, own: yaml.Node | None, walker: Walker) -> yaml.Node:
    """The document to load. `own` is None for an empty file."""
    if own is not None and _is_complete(own, walker):
        return own
    _clear_lines(base, set())
    return base if own is None else _merge(base, own, "", walker)


def _is_complete(own: yaml.Node, walker: Walker) -> bool:
    """Whether the file settles its cluster itself. One that stores documents alone must not start to replicate them to the fleet."""
    sections = _by_key(own, walker)
    if "cluster" not in sections:
        return not _STORES.isdisjoint(_by_key(sections.get("documents"), walker))
    return sections["cluster"].tag.endswith(":null") or not _CLUSTER_CREDENTIALS.isdisjoint(_by_key(sections["cluster"], walker))


def _merge(base: yaml.Node, own: yaml.Node, path: str, walker: Walker) -> yaml.Node:
    if not (isinstance(base, yaml.MappingNode) and isinstance(own, yaml.MappingNode)):
        return own
    inherited, written = _by_key(base, walker), _by_key(own, walker)
    for pattern, keys, dropped in _REPLACES:
        if fnmatchcase(path, pattern) and not keys.isdisjoint(written):
            inherited = {key: value for key, value in inherited.items() if dropped is not _EVERYTHING and key not in dropped}
    entries = []
    for key, value in walker.entries(own):
        below = inherited.get(key.value) if isinstance(key, yaml.ScalarNode) else None
        entries.append((key, value if below is None else _merge(below, value, f"{path}.{key.value}".removeprefix("."), walker)))
    entries += [(key, value) for key, value in walker.entries(base) if key.value in inherited and key.value not in written]
    return yaml.MappingNode(own.tag, entries, own.start_mark, own.end_mark)


def _by_key(node: yaml.Node | None, walker: Walker) -> dict[str, yaml.Node]:
    return {key.value: value for key, value in walker.entries(node) if isinstance(key, yaml.ScalarNode)}


def _clear_lines(node: yaml.Node, seen: set[int]) -> None:
    """The base's line numbers would be mistaken for the file's."""
    if id(node) in seen:
        return
    seen.add(id(node))
    node.start_mark = _NO_LINE
    if isinstance(node, yaml.CollectionNode):
        for item in node.value:
            for child in item if isinstance(item, tuple) else (item,):
                _clear_lines(child, seen)
