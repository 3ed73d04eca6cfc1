"""One replica, driven by the commands of `tests/consensus/unit/transcripts/raft_rig.py`, for tests that assert on single effects.

The heartbeat interval is 0.125 s and the election timeout 1 s. Both are exact in binary, so tests can probe a deadline itself.
"""

from agent.consensus.raft.core import Raft
from agent.consensus.replica import io
from tests.consensus.unit.transcripts.raft_rig import Rig

ORIGIN = 64.0
"""The clock's reading at a test's time 0. A monotonic clock starts anywhere."""
INSTANT = 2**-10


class Jitter:
    def __init__(self, value):
        self.value = value

    def random(self):
        return self.value


class Replica(Rig):
    """`description` is the rest of a transcript's `raft` command."""

    def __init__(self, description, jitter=0.0, started_at=0):
        super().__init__()
        self.jitter = Jitter(jitter)
        me, rest = description.split(maxsplit=1)
        self.do(f"raft {me} heartbeat_s=0.125 {rest}")
        self.now = ORIGIN + started_at
        self.crash()
        self.step(io.Applied(0))  # discards the initial announcement

    def start(self, me):
        self.core = Raft(me, self.config, self.jitter, self.durable, self.now)

    @property
    def wake_at(self):
        return self.core.next_wake() - ORIGIN

    def step(self, *inputs, at=None):
        """Feed commands or input values, without firing timers. Return the effects as transcript lines."""
        if at is not None:
            self.now = ORIGIN + at
        self.said = []
        for event in inputs:
            if isinstance(event, str):
                self.act(self.now, ["stalled", *event.split()])
            else:
                self.feed(event)
        return [line.split(maxsplit=1)[1] for line in self.said]

    def wake(self, at):
        return self.step(io.Wake(), at=at)

    def run(self, until, responsive=(), disk=""):
        """Fire the timers up to `until`. The `responsive` members reply to each heartbeat at once, with that disk status."""
        effects = []
        while self.wake_at <= until:
            sent = self.wake(self.wake_at)
            effects += sent
            for member in responsive:
                for line in only(f"-> {member}: heartbeat", sent):
                    effects += self.step(f"{member}: beat {self.core.term} round {line.split()[-1]} {disk}")
        self.now = ORIGIN + until
        return effects


def leader(description="1 voters 1 2 3", acked=(2, 3)):
    """A leader elected at time 1, whose first entry the members in `acked` have acknowledged."""
    replica = Replica(description, started_at=-1)
    replica.now = ORIGIN + 1
    replica.lead(replica.now)
    for member in acked:
        replica.step(f"{member}: ack {replica.core.term} {replica.core.log.last}")
    return replica


def only(text, effects):
    return [line for line in effects if text in line]
