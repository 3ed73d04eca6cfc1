"""Encodes and decodes protocol messages. Decoders raise SqlError on malformed input."""

from typing import Final

from agent.database.sql.errors import PROTOCOL_VIOLATION, SqlError
from agent.database.sql.plan import Arguments

VERSION: Final = 3 << 16
CANCEL_REQUEST: Final = 80877102
SSL_REQUEST: Final = 80877103
GSS_REQUEST: Final = 80877104

AUTH_OK: Final = 0
AUTH_CLEARTEXT: Final = 3
AUTH_SASL: Final = 10
AUTH_SASL_CONTINUE: Final = 11
AUTH_SASL_FINAL: Final = 12

# The transaction status in ReadyForQuery.
IDLE: Final[int] = ord("I")
IN_TRANSACTION: Final[int] = ord("T")
FAILED: Final[int] = ord("E")

SYNC: Final[bytes] = b"S\0\0\0\4"
FLUSH: Final[bytes] = b"H\0\0\0\4"
DESCRIBE_PORTAL: Final[bytes] = b"D\0\0\0\6P\0"
EXECUTE_PORTAL: Final[bytes] = b"E\0\0\0\x09\0\0\0\0\0"
_NO_ORIGIN: Final = bytes(6)
_DESCRIPTIONS_MAX: Final = 256


def malformed(detail: str) -> SqlError:
    return SqlError(PROTOCOL_VIOLATION, f"invalid message: {detail}")


def int32(value: int) -> bytes:
    return value.to_bytes(4, "big")


def read_int32(data: bytes, at: int) -> int:
    """Unsigned."""
    if at + 4 > len(data):
        raise malformed("truncated")
    return data[at] << 24 | data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]


def read_int16(data: bytes, at: int) -> int:
    if at + 2 > len(data):
        raise malformed("truncated")
    return data[at] << 8 | data[at + 1]


def read_string(data: bytes, at: int) -> tuple[bytes, int]:
    """A NUL-terminated string, and the position after it."""
    end = data.find(b"\0", at)
    if end < 0:
        raise malformed("unterminated string")
    return data[at:end], end + 1


def read_values(data: bytes, at: int, values: list[bytes | None]) -> int:
    """Append the values of a DataRow or Bind message, and return the position after them."""
    count = read_int16(data, at)
    at += 2
    for _ in range(count):
        size = read_int32(data, at)
        at += 4
        if size == 0xFFFFFFFF:
            values.append(None)
        else:
            values.append(data[at : at + size])
            at += size
    if at > len(data):
        raise malformed("truncated value")
    return at


def read_arguments(data: bytes, at: int) -> Arguments:
    """The parameters of a Bind message, which follow its two names."""
    arguments = Arguments()
    formats = read_int16(data, at)
    arguments.formats = data[at + 2 : at + 2 + 2 * formats]
    read_values(data, at + 2 + 2 * formats, arguments.values)
    if formats > 1 and formats != len(arguments.values):
        raise malformed("the numbers of parameters and formats differ")
    return arguments


def read_types(data: bytes, at: int) -> tuple[int, ...]:
    return tuple([read_int32(data, at + 2 + 4 * index) for index in range(read_int16(data, at))])


def read_columns(row_description: bytes) -> list[tuple[bytes, int]]:
    """Each column's name and type."""
    columns = []
    at = 2
    for _ in range(read_int16(row_description, 0)):
        name, at = read_string(row_description, at)
        columns.append((name, read_int32(row_description, at + 6)))
        at += 18
    return columns


def read_column_types(row_description: bytes) -> list[tuple[int, int]]:
    """Each column's type and type modifier."""
    types = []
    at = 2
    for _ in range(read_int16(row_description, 0)):
        at = read_string(row_description, at)[1]
        types.append((read_int32(row_description, at + 6), int.from_bytes(row_description[at + 12 : at + 16], "big", signed=True)))
        at += 18
    return types


class DescriptionTranslator:
    """Replaces a server's OIDs in RowDescription. A column whose origin is not listed gets none, like an expression."""

    def __init__(self, origins: dict[bytes, bytes], types: dict[int, int]) -> None:
        self._origins = origins
        self._types = types
        self._translated: dict[bytes, bytes] = {}

    def translate(self, body: bytes) -> bytes:
        found = self._translated.get(body)
        if found is None:
            if len(self._translated) >= _DESCRIPTIONS_MAX:
                self._translated.clear()
            found = self._replace(body)
            self._translated[body] = found
        return found

    def _replace(self, body: bytes) -> bytes:
        parts: list[bytes] = []
        at = 2
        copied = 0
        for _ in range(read_int16(body, 0)):
            at = body.find(b"\0", at) + 1
            parts.append(body[copied:at])
            parts.append(self._origins.get(body[at : at + 6], _NO_ORIGIN))
            copied = at + 6
            oid = read_int32(body, copied)
            if oid in self._types:
                parts.append(int32(self._types[oid]))
                copied += 4
            at += 18
        parts.append(body[copied:])
        return b"".join(parts)


def with_formats(row_description: bytes, formats: bytes) -> bytes:
    """A statement's RowDescription as that of a portal with these 16-bit result formats."""
    parts = [row_description[:2]]
    at = 2
    for index in range(read_int16(row_description, 0)):
        end = read_string(row_description, at)[1] + 16
        parts.append(row_description[at:end] + ((formats if len(formats) == 2 else formats[2 * index : 2 * index + 2]) or bytes(2)))
        at = end + 2
    return b"".join(parts)


def encode_values(values: list[bytes | None]) -> bytes:
    """The values of a DataRow or Bind message."""
    return len(values).to_bytes(2, "big") + b"".join(
        [b"\xff\xff\xff\xff" if value is None else int32(len(value)) + value for value in values]
    )


def bind(portal: bytes, name: bytes, arguments: Arguments, result_formats: bytes) -> bytes:
    formats = (len(arguments.formats) // 2).to_bytes(2, "big") + arguments.formats
    results = (len(result_formats) // 2).to_bytes(2, "big") + result_formats
    return message(b"B", portal + b"\0" + name + b"\0" + formats + encode_values(arguments.values) + results)


def read_result_formats(data: bytes, at: int) -> bytes:
    """The format codes at the end of a Bind message, whose parameters start at `at`."""
    at = read_values(data, at + 2 + 2 * read_int16(data, at), [])
    if at + 2 + 2 * read_int16(data, at) != len(data):
        raise malformed("the result formats do not fill the message")
    return data[at + 2 :]


def notice(severity: str, text: str) -> bytes:
    return b"N" + error_response(SqlError("01000" if severity == "WARNING" else "00000", text), severity)[1:]


def read_error(body: bytes) -> SqlError:
    fields = {field[0]: field[1:] for field in body.decode("utf-8", "replace").split("\0") if field}
    return SqlError(fields.get("C", "XX000"), fields.get("M", ""), fields.get("H", ""), fields)


def message(kind: bytes, body: bytes = b"") -> bytes:
    return kind + int32(len(body) + 4) + body


def error_response(error: SqlError, severity: str = "ERROR") -> bytes:
    fields = {**error.fields, "S": severity, "V": severity, "C": error.sqlstate, "M": error.message, "H": error.hint}
    return message(b"E", "".join([code + text.replace("\0", "") + "\0" for code, text in fields.items() if text]).encode() + b"\0")


def ready(status: int) -> bytes:
    return message(b"Z", bytes([status]))


def query(sql: bytes) -> bytes:
    return message(b"Q", sql + b"\0")


def parse(name: bytes, sql: bytes, types: tuple[int, ...] = ()) -> bytes:
    """Close and Parse, which replace any statement of that name."""
    oids = len(types).to_bytes(2, "big") + b"".join([int32(oid) for oid in types])
    return message(b"C", b"S" + name + b"\0") + message(b"P", name + b"\0" + sql + b"\0" + oids)


def execute(sql: bytes) -> bytes:
    """Run a statement without ending an implicit transaction or replacing the client's unnamed portal. Yields three replies."""
    portal = b"pilotfish\0"
    bind = message(b"C", b"P" + portal) + message(b"B", portal + portal + bytes(6))
    return parse(portal[:-1], sql) + bind + message(b"D", b"P" + portal) + message(b"E", portal + bytes(4))
