"""Validates the `rooms` section."""

import re
from collections.abc import Iterator
from typing import Final

from agent.framework.config import Settings
from agent.proxy.addresses import parse_address
from agent.roleplay.rooms.config import RoomsBrowserConfig

SECRET_CHARACTERS_MIN: Final = 32
SIZES: Final = range(1024, 64 * 1024 * 1024 + 1)
_ORIGIN: Final = re.compile(r"(?!http://.*:80$|https://.*:443$)[a-z][a-z0-9+.-]*://[a-z0-9._:\[\]-]+", re.IGNORECASE)


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.rooms
    if config is None:
        return []
    found = list(_browser_problems(config.browser)) if config.browser else []
    if settings.documents is None:
        found.append(("rooms", "is set, but `documents`, which stores the rooms, is not"))
    if config.size_max not in SIZES:
        found.append(("rooms.size_max", f"found {config.size_max}, expected 1KiB to 64MiB"))
    return found


def _browser_problems(config: RoomsBrowserConfig) -> Iterator[tuple[str, str]]:
    if parse_address(config.listen, 0) is None:
        yield "rooms.browser.listen", f"found {config.listen!r}, expected host:port or unix:/path"
    if not config.secrets:
        yield "rooms.browser.secrets", "found none, expected at least one; generate it with `openssl rand -base64 32`"
    for index, secret in enumerate(config.secrets):
        if len(secret) < SECRET_CHARACTERS_MIN:
            yield f"rooms.browser.secrets[{index}]", f"found {len(secret)} characters, expected at least {SECRET_CHARACTERS_MIN}"
    for index, origin in enumerate(config.origins):
        if not _ORIGIN.fullmatch(origin):
            yield f"rooms.browser.origins[{index}]", f"found {origin!r}, expected scheme://host without a path, wildcard or default port"
