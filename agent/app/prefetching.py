"""Introduces fetching ahead to the agent. Imported only where a service is configured so."""

from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING

from agent.core.cache.config import PrefetchPolicy
from agent.core.prefetch.model import ModelError, parse
from agent.core.routing.effective import cache_policies

if TYPE_CHECKING:
    from agent.app.config import Settings
    from agent.app.wiring import Agent


def policies(settings: "Settings") -> dict[str, PrefetchPolicy]:
    """By service: its own, or that of the first of its routes which has one."""
    found = {}
    for name, service in settings.services.items():
        caches = cache_policies(service)
        wanted = [cache.prefetch for cache in caches if cache.enabled and cache.prefetch is not None]
        if wanted:
            found[name] = wanted[0]
    return found


def problems(settings: "Settings") -> list[tuple[str, str]]:
    """What is wrong with the models that are named."""
    found = []
    for name, policy in policies(settings).items():
        if policy.model:
            where = f"services.{name}.cache.prefetch.model"
            try:
                parse(Path(policy.model).read_bytes())
            except OSError as error:
                found.append((where, f"{policy.model}: {error.strerror or error}"))
            except ModelError as error:
                found.append((where, f"{policy.model}: no ranker (python -m agent.ml.prefetch --out FILE makes one): {error}"))
    return found


def install(agent: "Agent", settings: "Settings") -> None:
    """Fetch ahead as the settings say from now on."""
    wanted = policies(settings)
    if agent.prefetcher is None:
        if not wanted:
            return
        from agent.proxy.prefetch import Prefetcher

        agent.prefetcher = Prefetcher(agent.path, lambda: agent.addresses["egress"][0], SystemRandom().randrange)
    agent.prefetcher.install({name: (policy, Path(policy.model).read_bytes() if policy.model else b"") for name, policy in wanted.items()})
