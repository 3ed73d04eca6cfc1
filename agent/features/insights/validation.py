"""Validates the `insights` section."""

from agent.framework.config import Settings

ENTRIES_MAX = 16


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.insights
    assert config is not None
    found = []
    if config.metrics_url and not config.metrics_url.startswith(("http://", "https://")):
        found.append(("insights.metrics_url", "found no HTTP URL, expected one such as http://127.0.0.1:8000/metrics"))
    for name, count in (("limits", len(config.limits)), ("disks", len(config.disks))):
        if count > ENTRIES_MAX:
            found.append((f"insights.{name}", f"found {count} entries, expected at most {ENTRIES_MAX}"))
    return found
