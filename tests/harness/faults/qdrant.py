"""Personas that recall through Qdrant, and its faults. The server is a stand-in."""

from contextlib import contextmanager
from functools import partial
from itertools import count
from math import cos, sin

from pilotfish import SidecarError
from tests.harness.documents.regions import DocumentRegions
from tests.harness.faults.cell import Deployment, RequestError
from tests.harness.faults.injection import delayed, refusing, stalled
from tests.harness.qdrant_server import QdrantServer
from tests.harness.wait import wait_until

AGENTS = ("eu", "eu-2")


def embedding(number):
    return [cos(number / 100), sin(number / 100)]


class Personas(Deployment):
    """Each client has a persona. It adds a memory, and must then recall both that and its first one by their embeddings."""

    def start(self):
        self.server = self.enter_context(QdrantServer())
        host = self.network.serve("qdrant", self.server.server_port)
        self.links = {name: self.network.link("qdrant", host, self.server.server_port) for name in AGENTS}
        links = self.links

        class Replicas(DocumentRegions):
            def config(self, name):
                config = super().config(name)
                config["chat"] = {"qdrant": f"http://{links[name].address}", "qdrant_api_key": "first"}
                return config

        self.region = self.enter_context(Replicas(self.folder, *AGENTS, relayed=False, over=self.network, cluster={"preset": None}))
        self.agents = self.region.agents
        self._remembered = {name: [] for name in AGENTS}

    def clients(self):
        return {name: partial(self._request, name, count()) for name in AGENTS}

    def _request(self, agent, numbers, timeout_s):
        number, remembered = next(numbers), self._remembered[agent]
        try:
            with self.region.client(agent, timeout_s) as sidecar:
                sidecar.persona(agent).remember(str(number), embedding=embedding(number), lore=True)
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
