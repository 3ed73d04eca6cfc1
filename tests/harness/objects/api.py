"""The objects' API over tiers in memory, on a loop of its own in a thread, so that tests talk to it over real sockets."""

import json
from typing import Any

import jsonschema

from agent.cache.objects.api import ObjectsApi
from agent.cache.objects.core.config import ObjectsConfig
from agent.cache.objects.endpoints import API
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import Tier
from agent.runtime.api import openapi
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.server import ApiServer
from tests.harness.proxy.client import RawClient, Reply
from tests.harness.redis.memory_tier import MemoryTier
from tests.harness.state.sidecar import LoopThread
from tests.harness.state.threaded_api import request

DOCUMENT = openapi.document([openapi.API, API])


class ObjectsThread(LoopThread):
    """One agent's object API: `service`, `tiers` and `address`."""

    def __init__(self, l2: bool = True, listen: str = "127.0.0.1:0", **config: Any) -> None:
        super().__init__()
        self.tiers: list[Tier] = [MemoryTier("l2")] if l2 else []
        self.run(self._start(ObjectsConfig(**{"behind_delay": 0.01, **config}), listen))

    async def _start(self, config: ObjectsConfig, listen: str) -> None:
        self.server = ApiServer(ApiConfig(listen=listen))
        self.service = ObjectService(config, self.tiers, "eu", "web-1.1")
        self.api = ObjectsApi(self.service, self.server)
        self.server.mount(API, self.api)
        self.service.start()
        await self.server.start()
        self.address = self.server.address

    def __enter__(self) -> ObjectsThread:
        return self

    def __exit__(self, *_: object) -> None:
        self.run(self._stop())
        self.end()

    async def _stop(self) -> None:
        await self.server.stop()
        await self.service.stop()

    @property
    def place(self) -> tuple[str, int]:
        host, _, port = self.address.rpartition(":")
        return host, int(port)

    def ask(self, method: str, target: str, body: bytes | str | dict[str, Any] | None = None, *lines: str) -> Reply:
        """Send one request on a new connection and validate the response against the OpenAPI document."""
        with RawClient(self.place) as client:
            return ask(client, method, target, body, *lines)

    def json(self, method: str, target: str, body: Any = None, *lines: str, status: int = 200) -> Any:
        reply = self.ask(method, target, body, *lines)
        assert reply.status == status, (reply.status, reply.body)
        return json.loads(reply.body)


def ask(client: RawClient, method: str, target: str, body: bytes | str | dict[str, Any] | None = None, *lines: str) -> Reply:
    client.send(request(method, target, body, *lines))
    reply = client.reply(method)
    check(method, target, reply)
    return reply


def check(method: str, target: str, reply: Reply) -> None:
    """Assert that the response's status and schema are documented."""
    path = target.partition("?")[0]
    parts = path.split("/", 4)
    template = "/v1/objects" + ("/{namespace}" if len(parts) > 3 else "") + ("/{key}" if len(parts) > 4 else "")
    if path == "/v1/openapi.json" or not path.startswith("/v1/objects"):
        return
    operation = DOCUMENT["paths"][template].get(method.lower().replace("head", "get"))
    if operation is None:
        assert reply.status in (400, 405), (method, target, reply.status)
        return
    assert str(reply.status) in operation["responses"], f"{method} {template} answers {reply.status}, and the document does not say so"
    content = operation["responses"][str(reply.status)].get("content", {})
    kind = reply.header("content-type") or ""
    assert not content or kind in content, f"{method} {template} answers {reply.status} with {kind}"
    if content and kind == "application/json" and method != "HEAD" and "$ref" in content[kind]["schema"]:
        schema = {**content[kind]["schema"], "components": DOCUMENT["components"]}
        jsonschema.Draft202012Validator(schema).validate(json.loads(reply.body))
