"""Personas that recall through Qdrant, and its faults. The server is a stand-in: Qdrant's own local mode behind its REST routes."""

import json
import threading
from contextlib import contextmanager
from functools import partial
from itertools import count
from math import cos, sin

from pilotfish import SidecarError
from tests.harness.documents.regions import DocumentRegions
from tests.harness.faults.cell import Deployment, RequestError
from tests.harness.faults.http import QuietHandler, QuietServer
from tests.harness.faults.injection import delayed, refusing, stalled
from tests.harness.net.slow_link import SlowLink
from tests.harness.wait import wait_until

AGENTS = ("eu", "eu-2")
COMPLETED = {"operation_id": 0, "status": "completed"}


class _Handler(QuietHandler):
    def serve(self):
        body = json.loads(self.read_body() or "{}")
        collection, _, route = self.path.partition("?")[0].removeprefix("/collections").lstrip("/").partition("/")
        if self.headers.get("api-key") != self.server.api_key:
            return self.respond(401, b"Invalid API key or JWT")
        try:
            with self.server.lock:
                result = self.server.execute(self.command, collection, route, body)
        except ValueError as error:  # the collection does not exist
            return self.respond(404, json.dumps({"status": {"error": str(error)}}).encode())
        document = {"result": result, "status": "ok", "time": 0}
        return self.respond(200, json.dumps(document, default=lambda model: model.model_dump(mode="json")).encode())

    do_GET = do_PUT = do_POST = serve


class QdrantServer(QuietServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.lock = threading.Lock()
        self.api_key = "first"
        self.queries = 0
        self.erase()

    def erase(self):
        from qdrant_client import QdrantClient  # takes seconds to import, which the other cells need not spend

        with self.lock:
            self._store = QdrantClient(":memory:")

    def execute(self, method, collection, route, body):
        from qdrant_client import models

        store = self._store
        match method, route:
            case "GET", "":
                return store.get_collections()
            case "GET", "exists":
                return {"exists": store.collection_exists(collection)}
            case "PUT", "":
                return store.create_collection(collection, models.VectorParams(**body["vectors"]))
            case "PUT", "points":
                return store.upsert(collection, models.PointsList(**body).points)
            case "POST", "points":
                return store.retrieve(collection, body["ids"])
            case "POST", "points/delete":
                return store.delete(collection, body.get("points") or models.Filter(**body["filter"]))
            case "POST", "points/query":
                self.queries += 1
                wanted = models.Filter(**body["filter"])
                return store.query_points(collection, body["query"]["nearest"], query_filter=wanted, limit=body["limit"])
        assert route == "index", route
        return COMPLETED


def embedding(number):
    return [cos(number / 100), sin(number / 100)]


class Personas(Deployment):
    """Each client has a persona. It adds a memory, and must then recall both that and its first one by their embeddings."""

    def start(self):
        self.server = self.enter_context(QdrantServer())
        self.links = {name: self.enter_context(SlowLink(self.server.server_address)) for name in AGENTS}
        links = self.links

        class Replicas(DocumentRegions):
            def config(self, name):
                config = super().config(name)
                config["documents"]["personas"] = {"qdrant": f"http://{links[name].address}", "qdrant_api_key": "first"}
                return config

        self.region = self.enter_context(Replicas(self.folder, *AGENTS, relayed=False, cluster={"preset": None}))
        self.agents = self.region.agents
        self._remembered = {name: [] for name in AGENTS}

    def clients(self):
        return {name: partial(self._request, name, count()) for name in AGENTS}

    def _request(self, agent, numbers, timeout_s):
        number, remembered = next(numbers), self._remembered[agent]
        try:
            with self.region.client(agent, timeout_s) as sidecar:
                sidecar.persona(agent).remember(str(number), embedding=embedding(number))
                remembered.append(number)
                for wanted in (remembered[0], number):
                    self._check_recall(sidecar, agent, wanted)
        except SidecarError as error:
            raise RequestError(str(error)) from None

    def _check_recall(self, sidecar, persona, number):
        recalled = [memory.content for memory in sidecar.persona(persona).recall(embedding=embedding(number), limit=3)]
        assert recalled.count(str(number)) == 1, f"{persona} recalls {recalled} for {number}"

    def verify(self):
        for agent, remembered in self._remembered.items():
            sidecar, queries = self.region.client(agent), self.server.queries
            for number in remembered:
                self._check_recall(sidecar, agent, number)

            def uses_qdrant(sidecar=sidecar, agent=agent, queries=queries, first=remembered[0]):
                self._check_recall(sidecar, agent, first)
                return self.server.queries > queries

            wait_until(uses_qdrant, "recall to use Qdrant again", interval_s=0.5)


def slow(deployment):
    return delayed(0.5, *deployment.links.values())


def hung(deployment):
    return stalled(*deployment.links.values())


def refuses_one_agent(deployment):
    return refusing(deployment.links["eu"])


@contextmanager
def empty(deployment):
    deployment.server.erase()
    yield


@contextmanager
def key_revoked(deployment):
    deployment.server.api_key = "second"
    yield
    deployment.server.api_key = "first"
