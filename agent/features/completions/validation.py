"""Validates the `completions` section."""

import re
from collections.abc import Iterator
from fnmatch import fnmatch
from typing import Final

from agent.chat.completions.config import CompletionsConfig
from agent.framework.config import Settings

NAME_LENGTH_MAX: Final = 200
_URL: Final = re.compile(r"http://(?P<authority>(?P<host>[\w.-]+)(:\d{1,5})?)(/[!-~]*)?", re.ASCII)


def validate(settings: Settings) -> list[tuple[str, str]]:
    assert settings.completions is not None
    return list(_problems(settings, settings.completions))


def _is_routed(settings: Settings, url: re.Match[str]) -> bool:
    may_get_services = bool(settings.discovery.server) or settings.control is not None
    if may_get_services or settings.egress.unmatched == "pass":
        return True
    patterns = [host.lower() for service in settings.services.values() for host in service.hosts]
    return any(fnmatch(name.lower(), pattern) for name in (url["authority"], url["host"]) for pattern in patterns)


def _problems(settings: Settings, config: CompletionsConfig) -> Iterator[tuple[str, str]]:
    if settings.documents is None:
        yield "completions", "is set, but `documents`, which stores the chats, is not"
    if not settings.listen.egress:
        yield "completions", "is set, but `listen.egress`, through which it calls the model, is not"
    url = _URL.fullmatch(config.upstream)
    if url is None or not _is_routed(settings, url):
        yield "completions.upstream", f"found {config.upstream!r}, expected an http:// URL with a service's host, such as http://llm/v1"
    if not config.personas:
        yield "completions.personas", "found none, expected at least one"
    for name in config.personas:
        if not 0 < len(name) <= NAME_LENGTH_MAX or "/" in name or not name.isprintable():
            yield "completions.personas", f"found {name!r}, expected 1 to {NAME_LENGTH_MAX} printable characters without a slash"
