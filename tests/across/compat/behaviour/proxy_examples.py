"""Turns a release's example configurations into ones that run on loopback, in front of test upstreams."""

import copy
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from tests.across.compat.behaviour.examples import configurations

Config = dict[str, Any]
SECTIONS = {"agent", "listen", "services", "application", "plugins", "headers", "cache", "egress"}
"""An example with any other section needs peers or servers, and is only loaded."""
HTTP_LISTENERS = ("egress", "ingress")
FRAGMENT_SERVICES = ("web", "web-next", "shadow")
"""The services that the manual's fragments name without declaring them."""


def proxy_examples(release: Path) -> Iterator[tuple[str, Config]]:
    for name, text in configurations(release):
        text = re.sub(r"(?<=secret: )\S+", "s" * 32, text)  # a reader supplies their own
        config, *others = yaml.safe_load_all(re.sub(r"\bon:", '"on":', text))  # PyYAML would read the key as True
        if not others and _is_runnable(config):
            yield from _with_defaults(name, _completed(config))


def _is_runnable(config: object) -> bool:
    if not isinstance(config, dict) or not config.keys() <= SECTIONS:
        return False
    needs_file = any("path" in plugin for plugin in config.get("plugins", []))
    return not needs_file


def _completed(config: Config) -> Config:
    """Give a fragment an application and services, as a sidecar has."""
    if "services" in config:
        return config
    services = {name: {"hosts": [name]} for name in FRAGMENT_SERVICES}
    return {"application": {}, **config, "listen": {"ingress": ""}, "services": services}


def _with_defaults(name: str, config: Config) -> Iterator[tuple[str, Config]]:
    """Yield the example, and a variant without each option of each plugin. Defaults change more often than explicit settings do."""
    yield name, config
    for index, plugin in enumerate(config.get("plugins", [])):
        options = plugin.get("config", {})
        if len(options) < 2:
            continue
        for option in options:
            variant = copy.deepcopy(config)
            del variant["plugins"][index]["config"][option]
            yield f"{name} without {plugin['name']}.{option}", variant


def on_loopback(config: Config, start_upstream: Callable[[str], str]) -> Config:
    """Replace every listener and endpoint. `start_upstream` takes a service's name, and returns an address."""
    config = copy.deepcopy(config)
    config["listen"] = {name: "127.0.0.1:0" for name in config.get("listen", {}) if name in HTTP_LISTENERS}
    backends = dict(config["services"])
    if "application" in config:
        backends["application"] = config["application"]
    for name, backend in backends.items():
        backend["endpoints"] = [start_upstream(name)]
        backend.pop("tls", None)
        if backend.get("health", {}).get("grpc"):
            del backend["health"]
    return config
