"""Validates the `tracing` section against the rest of the configuration."""

from agent.framework.config import Settings
from agent.runtime.otlp.config import problems as tracing_problems


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.tracing
    assert config is not None
    found = [(f"tracing.{path}", message) for path, message in tracing_problems(config)]
    if settings.headers.trace_sample:
        found.append(("headers.trace_sample", "is set together with `tracing`, whose `sample` takes precedence"))
    return found
