"""Errors that reach a client as an ErrorResponse."""

from typing import Final

UNSUPPORTED: Final = "0A000"
CANNOT_CONNECT: Final = "08001"
CONNECTION_FAILURE: Final = "08006"
PROTOCOL_VIOLATION: Final = "08P01"
INVALID_PASSWORD: Final = "28P01"
OUT_OF_MEMORY: Final = "53200"
TOO_MANY_CONNECTIONS: Final = "53300"
LIMIT_EXCEEDED: Final = "54000"
NOT_READY: Final = "55000"
LOCK_NOT_AVAILABLE: Final = "55P03"
CANCELED: Final = "57014"
UNDEFINED_TABLE: Final = "42P01"

ONE_KEY: Final = "Restrict it to one shard key."


class SqlError(Exception):
    """`fields` holds further ErrorResponse fields by their one-letter codes."""

    def __init__(self, sqlstate: str, message: str, hint: str = "", fields: dict[str, str] | None = None) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate
        self.message = message
        self.hint = hint
        self.fields = fields or {}


def unsupported(message: str, hint: str) -> SqlError:
    return SqlError(UNSUPPORTED, message, hint)
