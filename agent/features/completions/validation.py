"""Validates the `completions` section."""

from collections.abc import Iterator
from typing import Final

from agent.framework.config import Settings
from agent.framework.upstream_url import is_routed
from agent.roleplay.chat.completions_config import CompletionsConfig

NAME_LENGTH_MAX: Final = 200


def validate(settings: Settings) -> list[tuple[str, str]]:
    assert settings.completions is not None
    return list(_problems(settings, settings.completions))


def _problems(settings: Settings, config: CompletionsConfig) -> Iterator[tuple[str, str]]:
    if settings.documents is None:
        yield "completions", "is set, but `documents`, which stores the chats, is not"
    if not settings.listen.egress:
        yield "completions", "is set, but `listen.egress`, through which it calls the model, is not"
    if not is_routed(settings, config.upstream):
        yield "completions.upstream", f"found {config.upstream!r}, expected an http:// URL with a service's host, such as http://llm/v1"
    for name in config.personas:
        if not 0 < len(name) <= NAME_LENGTH_MAX or "/" in name or not name.isprintable():
            yield "completions.personas", f"found {name!r}, expected 1 to {NAME_LENGTH_MAX} printable characters without a slash"
