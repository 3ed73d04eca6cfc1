"""Validates the `tiers` section."""

from agent.framework.config import Settings
from agent.runtime.redis.validate import problems as tier_problems


def validate(settings: Settings) -> list[tuple[str, str]]:
    return [(f"tiers.{path}", message) for path, message in tier_problems(settings.tiers)]
