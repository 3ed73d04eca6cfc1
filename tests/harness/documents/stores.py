"""One real agent on each storage engine. Without `cluster`, SQLite has the partitioned format and PostgreSQL the unpartitioned one."""

import json
from contextlib import ExitStack, contextmanager

from agent.cli import http_client
from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import PostgresServer

ENGINES = ["sqlite", "postgres"]


class Store(ExitStack):
    def start(self):
        self.agent = self.enter_context(AgentProcess({"api": {"listen": self.api}, "documents": self.settings, "chat": self.chat}))

    def restart(self, **settings):
        self.agent.kill()
        self.settings |= settings
        self.start()

    def call(self, method, path, body=None, headers=None):
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        with http_client.request(self.api, method, f"/v1/{path}", data, headers or {}, timeout_s=30) as response:
            return response.status, json.loads(response.read())


@contextmanager
def running_store(engine, directory, chat=None, **settings):
    with Store() as store:
        store.api, store.settings = f"{loopback_address()}:15030", settings
        store.chat = chat or {}
        if engine == "sqlite":
            store.settings["data"] = str(directory)
        else:
            store.settings["postgres"] = store.enter_context(PostgresServer()).url()
        store.start()
        yield store
        assert store.agent.metric("pilotfish_documents_storage_errors_total") == 0, store.agent.stderr
