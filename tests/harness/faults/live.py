"""Watches and rooms of a region with two owners, whose changes the owners push to a client agent."""

import threading
from contextlib import suppress
from functools import partial
from itertools import count

from pilotfish import SidecarError
from tests.harness.faults.cell import RequestError
from tests.harness.faults.documents import NAMES, SharedDatabase
from tests.harness.wait import wait_until

TOPICS = NAMES[:8]
"""Enough that each owner almost surely has some."""
READER = "eu"
WRITER = "eu-3"


class LiveUpdates(SharedDatabase):
    """A request changes every document, or every room, through one agent. It succeeds once the other agent's client has seen that."""

    def clients(self):
        self._reader, self._writer = self.region.client(READER), self.region.client(WRITER)
        self._numbers = count(1)
        self._watched = {name: [0] for name in TOPICS}
        self._lines = []
        for name in TOPICS:
            threading.Thread(target=self._watch, args=(name,), daemon=True).start()
        self._rooms = [[self.enter_context(sidecar.rooms.join(name)) for sidecar in (self._writer, self._reader)] for name in TOPICS]
        return {f"{READER} watches": partial(_request, self._put), f"{READER} rooms": partial(_request, self._append)}

    def _watch(self, name):
        with suppress(SidecarError, RuntimeError):  # the client is closed at the end
            for snapshot in self._reader.documents.document("watched", name).watch():
                self._watched[name].append(snapshot.value["number"])

    def _put(self):
        number = next(self._numbers)
        for name in TOPICS:
            self._writer.documents.document("watched", name).put({"number": number})
        return lambda: all(seen[-1] == number for seen in self._watched.values())

    def _append(self):
        line = f"<{next(self._numbers)}>"
        self._lines.append(line)
        for written, _ in self._rooms:
            written.append_text("text", line)
        return lambda: all(line in read.text("text") for _, read in self._rooms)

    def verify(self):
        assert all(seen == sorted(seen) for seen in self._watched.values()), "a watch went back in time"
        wait_until(lambda: all(read.text("text") == "".join(self._lines) for _, read in self._rooms), "every line, once and in order")


def _request(change, timeout_s):
    try:
        wait_until(change(), "the change to arrive", timeout_s, interval_s=0.05)
    except (SidecarError, AssertionError) as error:
        raise RequestError(str(error)) from None


def owner_cut_from_watcher(deployment):
    """The reader polls eu-2 for the table of owners, so it has no requests for eu-3 that would reveal the fault."""
    return deployment.region.separated(READER, "eu-3")
