"""Reads per-slot and per-key operation rates from agents, because Redis does not track them."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from agent.cache.redis.cluster.slots import SLOTS, key_slot
from agent.cli import http_client
from agent.cli.commands.redis.target import UsageError

BYTES_MAX: Final = 16 * 1024 * 1024


def reported_operations(sources: Sequence[str]) -> dict[int, float]:
    """Sum operations per second by slot over all sources.

    Each is a file or URL, such as an agent's ``/v1/hot``, with JSON ``keys`` and ``slots``. Raises UsageError.
    """
    found: dict[int, float] = {}
    for source in sources:
        try:
            document = json.loads(_read(source))
            rates = [(int(slot), float(ops)) for slot, ops in document.get("slots", {}).items()]
            rates += [(key_slot(key.encode()), float(ops)) for key, ops in document.get("keys", {}).items()]
        except (OSError, ValueError, AttributeError, TypeError) as error:
            raise UsageError(f"{source}: {error}") from error
        if not all(0 <= slot < SLOTS and 0 <= ops < float("inf") for slot, ops in rates):
            raise UsageError(f"{source}: expected slots 0 to {SLOTS - 1} and non-negative operations per second")
        for slot, ops in rates:
            found[slot] = found.get(slot, 0.0) + ops
    return found


def _read(source: str) -> bytes:
    if not source.startswith(("http://", "https://")):
        return Path(source).read_bytes()
    return http_client.download(source, BYTES_MAX)
