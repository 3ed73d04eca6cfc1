"""A chat completion through one proxy. The agent reads its prompt and its usage, and Envoy only forwards it."""

import json
import random
import re
from pathlib import Path
from typing import Any, Final

from loadtest.harness.processes import get
from loadtest.proxy.chain import Settings
from loadtest.proxy.proxies import Proxy

PATH: Final = "/v1/chat/completions"
_TEXT: Final = 'the ranger looks at a map of the northern pass and says "we leave before dawn", while rain falls.\n'


def chat_request(messages: int) -> bytes:
    """Return a conversation with messages of 50 to 1,000 bytes."""
    chance = random.Random(1)
    roles = ["system", *(("user", "assistant")[number % 2] for number in range(messages - 1))]
    history = [{"role": role, "content": " ".join(chance.choices(_TEXT.split(" "), k=chance.randint(10, 190)))} for role in roles]
    return json.dumps({"model": "bench", "messages": history}).encode()


class ModelCalls(Settings):
    messages = 200

    def __init__(self, folder: Path, upstream_port: int) -> None:
        body = folder / "chat.json"
        body.write_bytes(chat_request(self.messages))
        self.environ = {"LOADTEST_BODY_FILE": str(body)}

    def configure_agent(self, config: dict[str, Any], role: str) -> None:
        config["services"]["web"]["model_api"] = {"metrics_path": ""}

    def verify(self, chain: list[Proxy]) -> None:
        if chain[0].name != "envoy" and not has_read_prompts(chain[0]):
            raise RuntimeError("the agent did not read the calls")


class PlacedModelCalls(ModelCalls):
    """With two servers, the agent also hashes each prompt, to find the one that has its prefix cached."""

    def configure_agent(self, config: dict[str, Any], role: str) -> None:
        super().configure_agent(config, role)
        service = config["services"]["web"]
        service["endpoints"].append(service["endpoints"][0].replace("127.0.0.1", "127.0.0.2"))
        service["balance"] = {"policy": "ml_optimized"}


def has_read_prompts(agent: Proxy) -> bool:
    """Whether the agent has counted tokens under the model that the requests name, and has left none unread."""
    metrics = get(agent.admin_port, "/metrics")[2]
    has_tokens = re.search(rb'pilotfish_model_tokens_total.*request_model="bench".* [1-9]', metrics) is not None
    return has_tokens and re.search(rb"pilotfish_model_\w*unread.*\} [1-9]", metrics) is None
