"""Procedures that talk to several shards are generators of calls, so that the router and the commands can share them."""

from collections.abc import Generator, Iterator
from string.templatelib import Template
from typing import NamedTuple


class Call(NamedTuple):
    """One statement. The driver sends back its first value as text, or raises the server's error itself."""

    shard: str
    sql: Template
    is_clients: bool = False
    """The client gets its notices and its command tag."""


type Procedure[T] = Generator[Call, bytes | None, T]


def run_once(call: Call) -> Procedure[None]:
    yield call


class Driver[T]:
    """Iterates over a procedure's calls. Set `value` after each; `result` is available at the end."""

    result: T

    def __init__(self, procedure: Procedure[T]) -> None:
        self.value: bytes | None = None
        self._procedure = procedure

    def __iter__(self) -> Iterator[Call]:
        try:
            while True:
                yield self._procedure.send(self.value)
        except StopIteration as stop:
            self.result = stop.value
