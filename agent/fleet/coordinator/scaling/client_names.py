"""The common names under which the Kubernetes API server may call the external metrics API."""

import asyncio
from pathlib import Path

import msgspec

from agent.fleet.coordinator.scaling.config import ExternalMetrics


async def allowed_names(config: ExternalMetrics) -> tuple[str, ...]:
    """Empty allows every client of a trusted CA, as in Kubernetes. Raises OSError if the names are unknown."""
    if not config.names_file:
        return config.tls.names
    try:
        text = await asyncio.to_thread(Path(config.names_file).read_bytes)
        return msgspec.json.decode(text, type=tuple[str, ...])
    except (OSError, msgspec.DecodeError) as error:
        if config.tls.names:
            return config.tls.names
        raise OSError(f"cannot read external_metrics.names_file: {error}") from None
