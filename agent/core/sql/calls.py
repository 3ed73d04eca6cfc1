"""Procedures that talk to several shards are generators of calls, so that the router and the commands can share them."""

from collections.abc import Generator
from typing import NamedTuple, TypeVar

T = TypeVar("T")


class Call(NamedTuple):
    """One statement. The driver sends back its first value as text, or raises the server's error itself."""

    shard: str
    sql: str
    is_clients: bool = False
    """The client gets its notices and its command tag."""


Procedure = Generator[Call, bytes | None, T]
