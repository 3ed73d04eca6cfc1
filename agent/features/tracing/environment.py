"""Fills unset `tracing:` fields from OpenTelemetry's standard environment variables.

The variables may be meant for the application, so they never enable tracing, and an unusable value only causes a warning.
"""

from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import unquote

import msgspec

from agent.proxy.otlp.config import TracingConfig, problems


def apply(section: dict[str, Any], environ: Mapping[str, str]) -> list[str]:
    """Complete the section in place, and return warnings."""
    warnings: list[str] = []

    def fill(field: str, variable: str, parse: Callable[[str], object]) -> None:
        text = environ.get(variable, "").strip()
        if not text or field in section:
            return
        try:
            value = parse(text)
            usable = not problems(msgspec.convert({**section, field: value}, TracingConfig))
        except ValueError, KeyError, OverflowError, msgspec.ValidationError:
            usable = False
        if usable:
            section[field] = value
        else:
            warnings.append(f"${variable} is ignored: its value is not valid for tracing.{field}")

    protocol = environ.get("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL") or environ.get("OTEL_EXPORTER_OTLP_PROTOCOL", "")
    # Credentials in the environment belong to the environment's collector, not to one that the file names.
    if "endpoint" not in section and protocol.lower() == "grpc":
        warnings.append("$OTEL_EXPORTER_OTLP_* is ignored: the protocol is grpc, and the agent exports OTLP/HTTP")
    elif "endpoint" not in section:
        fill("endpoint", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", str)
        fill("endpoint", "OTEL_EXPORTER_OTLP_ENDPOINT", lambda base: base.rstrip("/") + "/v1/traces")
        for prefix in ("OTEL_EXPORTER_OTLP_TRACES_", "OTEL_EXPORTER_OTLP_"):
            fill("headers", prefix + "HEADERS", _pairs)
            fill("authorities", prefix + "CERTIFICATE", str)
            fill("timeout", prefix + "TIMEOUT", _seconds)
            fill("compression", prefix + "COMPRESSION", lambda name: {"gzip": True, "none": False}[name.lower()])
    fill("service", "OTEL_SERVICE_NAME", str)
    overridden = "service.name" if section.get("service") else None
    fill("attributes", "OTEL_RESOURCE_ATTRIBUTES", lambda text: {key: value for key, value in _pairs(text).items() if key != overridden})
    fill("sample", "OTEL_TRACES_SAMPLER", lambda name: _sample(name, environ.get("OTEL_TRACES_SAMPLER_ARG") or "1"))
    fill("interval", "OTEL_BSP_SCHEDULE_DELAY", _seconds)
    fill("batch_max", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", int)
    fill("queue_max", "OTEL_BSP_MAX_QUEUE_SIZE", int)
    return warnings


def _pairs(text: str) -> dict[str, str]:
    pairs = (entry.split("=", 1) for entry in text.split(",") if entry.strip())
    return {unquote(key.strip()): unquote(value.strip()) for key, value in pairs}


def _seconds(milliseconds: str) -> float:
    return int(milliseconds) / 1000


def _sample(sampler: str, argument: str) -> float:
    return float({"always_on": "1", "always_off": "0", "traceidratio": argument}[sampler.lower().removeprefix("parentbased_")])
