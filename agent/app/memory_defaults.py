"""Shrinks the default sizes of caches, logs and buffers to fit the container's memory limit."""

from collections.abc import Collection, Mapping
from functools import cache
from operator import attrgetter
from pathlib import Path
from typing import Final

from msgspec import Struct, structs

from agent.cache.objects.core.config import ObjectsConfig
from agent.consensus.config import ConsensusConfig
from agent.core.table_budget import tables_bytes
from agent.core.units import quantity
from agent.documents.config import DocumentsConfig
from agent.framework.config import Settings
from agent.runtime.cgroup import OWN, ROOT, Cgroup

MIB: Final = 1024 * 1024
RESERVED: Final = 96 * MIB
"""For the interpreter, code and connections, and for the tables of a plain proxy."""
RESERVED_FOR_QDRANT: Final = 56 * MIB
"""Importing its client library."""
RESERVED_FOR_GLOBAL_STATE: Final = 32 * MIB
"""Its log, history and snapshot, whose sizes are the same on every replica."""
RESERVED_FOR_SECTIONS: Final = {"database": 12 * MIB, "insights": 12 * MIB, "documents": 32 * MIB}
"""About 9 MiB of imports each, and their working state. Documents also bring SQLite's cache, chat and rooms."""
SCALE_MIN: Final = 1 / 8
COSTS: Final = {
    "cache.size": 1.5,
    "http.heads_bytes_max": 1.0,
    "http.responses_bytes_max": 1.0,
    "objects.size": 1.5,
    "objects.behind_bytes_max": 1.0,
    "documents.cache": 1.5,
    "consensus.history_size": 2.0,
    "consensus.snapshots.size": 2.5,
}
"""Estimated resident bytes per configured byte, allowing for fragmentation and for snapshots in progress."""
SEARCH_CACHE: Final = "chat.search_cache"
SEARCH_CACHE_COST: Final = 1.5
SEARCH_CACHE_MIN: Final = 4 * MIB


@cache
def container_limit(root: Path = ROOT, membership: Path = OWN) -> int:
    """The lowest memory limit of this process's cgroup (v1 or v2) and its ancestors, or 0. Read once, so that reloads agree."""
    return Cgroup.of(membership, root).effective_memory_limit()


def process_limit(environ: Mapping[str, str]) -> int:
    """The limit that applies to this process, or 0. Loading the configuration validates the variable."""
    text = environ.get("PILOTFISH_MEMORY_LIMIT")
    return int(quantity(text, "size") or 0) if text else container_limit()


def fit(settings: Settings, limit: int, in_file: Collection[str], in_environment: Collection[str]) -> Settings:
    """Scale the enabled features' defaults by one factor. Sizes that the user set stay.

    The factor ignores sizes in the file: otherwise a reload that changed one would change others, which need a restart.
    """
    defaults = Settings(consensus=ConsensusConfig(), objects=ObjectsConfig(), documents=DocumentsConfig())
    paths = [path for path in COSTS if getattr(settings, path.partition(".")[0]) is not None and path not in in_environment]
    fixed = sum(attrgetter(path)(settings) * cost for path, cost in COSTS.items() if path in in_environment)
    wanted = sum(attrgetter(path)(defaults) * COSTS[path] for path in paths)
    available = limit - _reserved(settings, limit) - fixed
    scale = max(available / wanted, SCALE_MIN)
    if not limit:
        return settings
    if settings.documents is not None and settings.chat.search_cache == defaults.chat.search_cache and SEARCH_CACHE not in in_file:
        settings = _fit_search_cache(settings, spare=available - wanted)
    if scale >= 1:
        return settings
    floors = _floors(settings)
    for path in paths:
        size = attrgetter(path)(settings)
        if path not in in_file and size == attrgetter(path)(defaults):
            settings = _replace(settings, path, min(size, max(int(size * scale) // MIB * MIB, floors.get(path, 0))))
    return settings


def _fit_search_cache(settings: Settings, spare: float) -> Settings:
    """It gets only what the other defaults leave, since search works without it."""
    cost = SEARCH_CACHE_COST * (1 if settings.chat.embeddings is None else 2)
    size = max(int(spare / cost) // MIB * MIB, SEARCH_CACHE_MIN)
    return _replace(settings, SEARCH_CACHE, min(size, settings.chat.search_cache))


def _reserved(settings: Settings, limit: int) -> int:
    reserved = RESERVED + sum(size for name, size in RESERVED_FOR_SECTIONS.items() if getattr(settings, name) is not None)
    if settings.plugins or settings.database is not None or settings.completions is not None:
        reserved += tables_bytes(limit)
    if settings.chat.has_qdrant_server:
        reserved += RESERVED_FOR_QDRANT
    if settings.consensus is not None and settings.consensus.hierarchy is not None and settings.consensus.role != "client":
        reserved += RESERVED_FOR_GLOBAL_STATE
    return reserved


def _floors(settings: Settings) -> dict[str, int]:
    """The sizes that other settings depend on."""
    floors = {"cache.size": settings.cache.object_bytes_max, "http.heads_bytes_max": settings.http.head_bytes_max}
    if (objects := settings.objects) is not None:
        floors["objects.behind_bytes_max"] = 2 * objects.value_bytes_max
        floors["objects.size"] = sum(space.quota for space in objects.namespaces.values()) + 8 * objects.value_bytes_max
    return floors


def _replace[Section: Struct](section: Section, path: str, size: int) -> Section:
    name, _, rest = path.partition(".")
    return structs.replace(section, **{name: _replace(getattr(section, name), rest, size) if rest else size})
