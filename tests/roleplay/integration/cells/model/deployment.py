"""Three cells of real agents, their stores, and a slow event destination."""

import time
from contextlib import ExitStack

from pilotfish import Sidecar
from tests.documents.integration.restores.deployment import Operator, PostgresStore, SqliteStore
from tests.harness.completions import ScriptedModel
from tests.harness.documents.cells import Cells
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.wait import BOUND_S, wait_until
from tests.roleplay.integration.cells.test_restores import readiness

SETTLE_S = 120


class SlowIndex:
    """Keeps the messages that a webhook's receiver has been sent, as a search index does."""

    def __init__(self, receiver):
        self._receiver = receiver
        self._down_until = 0.0
        receiver.status_for = self._status

    def fail_for(self, seconds):
        self._down_until = time.monotonic() + seconds

    def _status(self, data):
        time.sleep(0.2)
        return 503 if time.monotonic() < self._down_until else 200

    def texts(self):
        chats = {}
        for kind, data in list(self._receiver.events):
            messages = chats.setdefault(data["conversation"], {})
            if kind == "conversation.deleted":
                messages.clear()
            if data.get("deleted", ()) is None and "/brief" in data["conversation"]:  # deleted and reused between two deliveries
                messages.clear()
            messages.update((one["id"], one["content"]) for one in data.get("messages", ()))
            for deleted in data.get("deleted") or ():
                messages.pop(deleted, None)
        return {text for messages in chats.values() for text in messages.values()}


class ThreeCells(ExitStack):
    """Takes the place of `TwoRegions`. `eu` is the directory, and `names` lists the present members."""

    def __init__(self, folder, engine):
        super().__init__()
        self._engine = engine
        self.names = ["eu", "us", "ap"]
        self.operator = Operator(folder)
        self.stores = {name: SqliteStore(self.operator, name) for name in self.names}

    def __enter__(self):
        try:
            self._start_all()
        except BaseException:
            self.close()
            raise
        return self

    def _start_all(self):
        urls = {}
        if self._engine == "postgres":
            self.stores = {name: self.enter_context(PostgresStore(self.operator, name, urls)) for name in self.names}
        receiver = self.enter_context(receiving())
        self.index = SlowIndex(receiver)
        sections = self.enter_context(ScriptedModel()).sections()
        sections |= {"api": {"timeout": "60s"}, "documents": {"webhooks": {"index": receiver.settings}}}
        self.cells = self.enter_context(Cells(self.operator.folder, *self.names, linked=self.names, postgres=urls, scenes=True, **sections))
        self.agents = self.cells.agents
        self.clients = {name: self.cells.client(name, BOUND_S) for name in self.names}
        self.cut = self.cells.cut

    def start(self, name):
        self.cells.start(name)
        self.clients[name] = self.cells.client(name, BOUND_S)

    def impatient_client(self, name):
        return Sidecar(self.cells.api(name), timeout_s=1.0)

    def heal(self):
        for link in self.cells.links.values():
            link.accept()

    def settle(self, tolerated="no problem"):
        """Wait until every cell is ready, and none has a problem or a move in flight."""

        def is_settled(status):
            return not status["moving"] and (not status["problem"] or tolerated in status["problem"])

        for name in self.names:
            wait_until(lambda name=name: readiness(self.cells, name).is_success, f"{name} to be ready", SETTLE_S, interval_s=0.3)
        for name in self.names:
            self._wait_for_statuses(name, is_settled, "the cells to settle")

    def _wait_for_statuses(self, name, condition, what):
        def is_met():
            statuses = self.cells.statuses(name)
            return statuses.keys() == set(self.names) and all(map(condition, statuses.values()))

        try:
            wait_until(is_met, what, SETTLE_S, interval_s=0.3)
        except AssertionError as error:
            error.add_note(str(self.cells.statuses(name)))
            raise

    def _reload(self, names, condition=bool):
        for name in names:
            self.cells.reload(name)
            self._wait_for_statuses(name, condition, "the reload")

    def close_cell(self, name):
        self.cells.members[name] = {"capacity": 0}
        self._reload(self.names, lambda status: status["name"] != name or not status["capacity"])

    def remove_cell(self, name):
        self.names.remove(name)
        self._reload(self.names)
        self.agents[name].kill()
        self.stores[name].lose()
        del self.cells.members[name]

    def add_cell(self, name):
        self.names.append(name)
        self._reload(self.names[:-1])
        self.start(name)
