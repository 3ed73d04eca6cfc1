"""Records clients' histories on one document per consistency level, and checks each level's guarantees.

Every write appends a unique number to a log, counts itself, and stores the number in a register.
"""

import time
from contextlib import suppress
from itertools import count

from pilotfish import AgentUnreachable, OutcomeUnknown, Unavailable, Update
from tests.harness.consensus.history import linearizable
from tests.simulators.history.models import Register
from tests.simulators.history.operation import Operation, Recorder

STALENESS_S = 1.0


class History:
    def __init__(self, level, name="history"):
        self.name = name
        self.level = level
        self.recorder = Recorder(time.monotonic)
        self._numbers = count()
        self._tokens = {}

    def perform(self, client, process, name):
        """Returns whether the `attempt` succeeded."""
        with suppress(AgentUnreachable, Unavailable, OutcomeUnknown):
            self.attempt(client, process, name)
            return True
        return False

    def attempt(self, client, process, name):
        """Read or write through any agent. Only the causal level carries the session, so that it cannot mask faults in the others."""
        session = client.documents.new_session(self._tokens.get(process, "") if self.level == "causal" else "")
        document = session.document(self.level, self.name, consistency=self.level, max_staleness_s=STALENESS_S)
        number = next(self._numbers)
        operation = self.recorder.begin(process, name, None, number)
        if name == "write":
            document.update(Update().append("log", number).increment("count").set("last", number))
            self.recorder.ok(operation)
        else:
            self.recorder.ok(operation, value_of(document))
        self._tokens[process] = session.session

    def completed(self, name):
        return [operation for operation in self.recorder.operations if operation.name == name and operation.known]

    def lost(self, value):
        return {write.args[0] for write in self.completed("write")} - set(value["log"])

    def violations(self):
        check = {"eventual": tuple, "causal": self._causal, "bounded": self._bounded, "strong": self._strong}[self.level]
        return {*self._valid(), *check()}

    def _valid(self):
        started = {operation.args[0]: operation.start for operation in self.recorder.operations if operation.name == "write"}
        for read in self.completed("read"):
            log = read.output["log"]
            if not len(log) == len(set(log)) == read.output["count"]:
                yield "a write applied twice or in part"
            if not all(number in started and started[number] < read.end for number in log):
                yield "a value that nobody wrote"

    def _causal(self):
        past, causes = {}, {}
        for operation in self.recorder.operations:
            seen = past.setdefault(operation.process, set())
            if operation.name == "write":
                causes[operation.args[0]] = set(seen)
                seen.update(operation.args if operation.known else ())
            elif operation.known:
                if not seen <= set(operation.output["log"]):
                    yield "a session missed its own past"
                seen.update(operation.output["log"])
        for log in {tuple(read.output["log"]) for read in self.completed("read")}:
            if not all(causes[number] <= set(log[:index]) for index, number in enumerate(log)):
                yield "an effect before its cause"

    def _bounded(self, bound_s=STALENESS_S):
        writes = self.completed("write")
        for read in self.completed("read"):
            if not {write.args[0] for write in writes if write.end < read.start - bound_s} <= set(read.output["log"]):
                yield "a stale read"

    def _strong(self):
        yield from self._bounded(0.0)
        reads = [Operation(read.process, "read", None, (), read.output["last"], read.start, read.end) for read in self.completed("read")]
        if linearizable([*reads, *(write for write in self.recorder.operations if write.name == "write")], Register()) is False:
            yield "not linearizable"


def value_of(document):
    snapshot = document.get()
    return snapshot.value if snapshot else {"log": [], "count": 0, "last": None}
