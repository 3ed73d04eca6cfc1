"""The JSON responses about cells. The OpenAPI description is derived from these types."""

from typing import Final, NotRequired, TypedDict


class CellStatus(TypedDict):
    name: str
    region: str
    capacity: int
    users: int | None
    names: NotRequired[int]
    headroom: int | None
    moving: int
    problem: str
    pending_erasures: NotRequired[bool]


class CellsStatus(TypedDict):
    name: str
    directory: str
    cells: list[CellStatus]


class CellUsers(TypedDict):
    users: list[str]
    cursor: str
    more: bool


class UserCell(TypedDict):
    cell: str
    region: str
    url: str


class UserNames(TypedDict):
    cell: str
    names: list[str]
    belongs_to: str
    placed: bool


class UserMove(TypedDict):
    cell: str
    source: str
    complete: bool
    stage: str
    documents: int
    copied: int
    problem: str


STATUS: Final = {"cells": CellsStatus | None}


class AcceptedEmpty(TypedDict):
    was_empty: bool
    """The cell had come back with an empty database. Otherwise the request has changed nothing."""
