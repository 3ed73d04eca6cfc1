"""The state machine, commands and queries used in consensus simulations."""

from typing import Any, Final

from msgspec import Struct

from agent.consensus.machine.commands import EQUAL, VALUE, VERSION, Check, CounterAdd, OpGet, Put, SessionOpen, Txn
from agent.consensus.machine.envelope import encode_command, seal
from agent.consensus.machine.machine import Machine, built_in
from agent.consensus.machine.outcome import Outcome

REGISTRY: Final = built_in()
KEY_ABSENT: Final = (Check(VERSION, EQUAL, 0),)


class Command(Struct, frozen=True):
    """A client command, deduplicated by (`session`, `request`). Requests up to `acked` have received responses."""

    session: int
    request: int
    acked: int
    data: bytes


class Query(Struct, frozen=True):
    """A read of a key, or of a counter if `counter` is set."""

    key: str
    counter: bool = False


def new_machine() -> Machine:
    return Machine(REGISTRY)


def state_of(machine: Machine) -> bytes:
    """Serialize the state machine."""
    return b"".join(machine.snapshot())


def envelope(command: Command, time_ms: int) -> bytes:
    """Encode a command as a log entry's payload."""
    return seal(time_ms, command.session, command.request, command.acked, command.data)


def open_session(ttl_ms: int) -> bytes:
    return encode_command(SessionOpen(ttl_ms, 8))


def put(key: str, value: str) -> bytes:
    return encode_command(Put(key.encode(), value.encode()))


def exchange(key: str, old: str | None, new: str) -> bytes:
    """Compare and set."""
    checks = KEY_ABSENT if old is None else (Check(VALUE, EQUAL, 0, old.encode()),)
    return encode_command(Put(key.encode(), new.encode(), checks=checks))


def add(key: str, number: int) -> bytes:
    return encode_command(CounterAdd(key.encode(), number))


def read(machine: Machine, query: Query) -> str | int | None:
    name = query.key.encode()
    if query.counter:
        return machine.counters.table.get(name, 0)
    record = machine.kv.records.get(name)
    return None if record is None else record.value.decode()


def history_output(name: str, outcome: Outcome) -> object:
    """Convert an outcome to a history output (`tests/simulators/history/models.py`). Raises ValueError for an impossible outcome."""
    if name == "cas" and outcome.error in ("", "compare_failed"):
        return not outcome.error
    if outcome.error:
        raise ValueError(f"{name}: {outcome}")
    return outcome.value if name in ("add", "open") else None


def fetch(query: Query) -> bytes:
    """Encode a query as a read-only command."""
    name = query.key.encode()
    return encode_command(CounterAdd(name, 0) if query.counter else Txn((), (OpGet(name),)))


def fetched(query: Query, outcome: Outcome) -> str | int | None:
    """Extract the value from the outcome of `fetch`."""
    value: Any = outcome.value
    if not query.counter:
        item = value[1][0]
        return None if item is None else str(item[1].decode())
    return int(value)
