"""Model calls whose text a plugin sees. Envoy only forwards them."""

import re
from pathlib import Path
from typing import Any, Final

from loadtest.harness.processes import get
from loadtest.proxy.chain import Settings
from loadtest.proxy.model_calls import ModelCalls
from loadtest.proxy.proxies import Proxy
from loadtest.proxy.recipes import add_recipe

_READER: Final = """
from agent.hooks import Plugin

class Reader(Plugin):
    def on_prompt(self, request, texts):
        return None
"""


def _verify_calls(chain: list[Proxy]) -> None:
    if chain[0].name != "envoy":
        metrics = get(chain[0].admin_port, "/metrics")[2]
        if re.search(rb"pilotfish_plugin_calls_total\{.*\} [1-9]\d\d", metrics) is None:
            raise RuntimeError("the plugin did not see the calls")


class ScreenedPrompts(ModelCalls):
    """The plugin does nothing, so the cost is that of showing it the texts."""

    def __init__(self, folder: Path, upstream_port: int) -> None:
        super().__init__(folder, upstream_port)
        self._plugin = folder / "reader.py"
        self._plugin.write_text(_READER, encoding="utf-8")

    def configure_agent(self, config: dict[str, Any], role: str) -> None:
        super().configure_agent(config, role)
        config["plugins"] = [{"name": "reader", "path": str(self._plugin)}]

    def verify(self, chain: list[Proxy]) -> None:
        super().verify(chain)
        _verify_calls(chain)


class ScreenedShortPrompts(ScreenedPrompts):
    messages = 4


class RedactedEvents(Settings):
    """The recipe `redact`. The proxies send a model's path to the upstream's stream."""

    def __init__(self, folder: Path, upstream_port: int) -> None:
        super().__init__(folder, upstream_port)
        self._folder = folder

    def configure_agent(self, config: dict[str, Any], role: str) -> None:
        add_recipe("redact", config, self._folder)
        config["plugins"][0]["path"] = str(self._folder / "redact.py")
        config["services"]["web"]["routes"] = [{"name": "stream", "rewrite": {"regex": "^/.*", "substitution": "/events"}}]

    def configure_envoy(self, config: dict[str, Any], role: str) -> None:
        manager = config["static_resources"]["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"]
        route = manager["route_config"]["virtual_hosts"][0]["routes"][0]["route"]
        route["regex_rewrite"] = {"pattern": {"regex": "^/.*"}, "substitution": "/events"}

    def verify(self, chain: list[Proxy]) -> None:
        _verify_calls(chain)
