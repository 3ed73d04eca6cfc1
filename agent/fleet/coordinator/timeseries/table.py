"""Splits a CSV file into rows, whatever its compression, encoding and delimiter."""

import codecs
import csv
import gzip
import io
import re
import zlib
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple

BYTES_MAX: Final = 128 * 1024 * 1024
SAMPLE_ROWS: Final = 200
SUMMARY: Final = re.compile(r"(grand |sub)?(totals?|sum|summe|gesamt|average|avg|mean|median|min|max|count)\b", re.IGNORECASE)
_COLOUR: Final = re.compile(r"\x1b\[[\d;]{0,20}m")
_FULL_WIDTH: Final = re.compile(r"[\uff0d-\uff1a\uff21-\uff3a\uff41-\uff5a]")
"""Letters, digits and the punctuation of numbers and times, but no delimiter or quote."""


class Row(NamedTuple):
    line: int
    cells: list[str]

    def cell(self, column: int) -> str:
        return self.cells[column] if column < len(self.cells) else ""

    @property
    def filled(self) -> list[str]:
        return [cell for cell in self.cells if cell]


class Table(NamedTuple):
    name: str
    delimiter: str
    rows: list[Row]

    def error(self, row: Row, expected: str) -> ValueError:
        return ValueError(f"{self.name}:{row.line}: found {self.delimiter.join(row.cells)[:100]!r}, expected {expected}")


def parse_table(text: str, name: str, is_data: Callable[[Row], bool]) -> Table:
    """Rows without blank and comment lines, split at the delimiter under which most satisfy `is_data`. Raises ValueError."""
    text = _FULL_WIDTH.sub(lambda match: chr(ord(match[0]) - 0xFEE0), _COLOUR.sub("", text))
    declared = re.match(r'"?sep=([^\r\n" ])', text, re.IGNORECASE)

    def data_rows(delimiter: str) -> int:
        try:
            return sum(map(is_data, islice(_rows(text[:200_000], delimiter, name), SAMPLE_ROWS)))
        except ValueError:
            return 0

    delimiter = declared[1] if declared else max("\t;|,", key=lambda each: (data_rows(each), each in text[:10_000]))
    return Table(name, delimiter, list(_rows(text, delimiter, name))[bool(declared) :])


def _rows(text: str, delimiter: str, name: str) -> Iterator[Row]:
    comment = re.compile(rf'\s*"?(//|#(?!N/A|DIV|VALUE|##|"?{re.escape(delimiter)}))')
    lines = ("" if comment.match(line) else line for line in io.StringIO(text, newline=None))
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True)
    try:
        for raw in reader:
            cells = [" ".join(cell.split()).removeprefix("=").strip("'\"\ufeff\u200b\x1a\0") for cell in raw]
            if any(cells):
                yield Row(reader.line_num, cells)
    except csv.Error as error:
        raise ValueError(f"{name}:{reader.line_num}: {error}") from None


def decode(data: bytes, name: str) -> str:
    """Raises ValueError. A file of numbers has too few letters for a statistical detector, which misreads even valid UTF-8."""
    try:
        if data.startswith(b"\x1f\x8b"):
            data = gzip.GzipFile(fileobj=io.BytesIO(data)).read(BYTES_MAX + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise ValueError(f"{name}: damaged gzip file: {error}") from None
    if len(data) > BYTES_MAX:
        raise ValueError(f"{name}: larger than {BYTES_MAX >> 20} MiB; export a shorter period")
    if data.startswith((b"PK\x03\x04", b"\xd0\xcf\x11\xe0")):
        raise ValueError(f"{name}: found a workbook or ZIP archive, expected CSV; save the sheet as CSV")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16", errors="replace")
    if b"\0" in data[:2]:
        return data.decode("utf-16-le" if data[0] else "utf-16-be", errors="replace")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("cp1252", errors="replace")
