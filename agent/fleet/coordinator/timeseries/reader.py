"""Finds the header, times, labels and values in an exported table. Ambiguous input raises ValueError and is never guessed."""

import re
from collections import Counter
from collections.abc import Iterable
from itertools import pairwise
from math import isfinite
from typing import Final, NamedTuple

from agent.fleet.coordinator.timeseries.json_exports import is_json, read_json
from agent.fleet.coordinator.timeseries.points import Points, sampling_interval
from agent.fleet.coordinator.timeseries.table import SAMPLE_ROWS, SUMMARY, Row, Table, decode, parse_table
from agent.fleet.coordinator.timeseries.times import CLOCK, is_time, parse_time

COLUMNS_MAX: Final = 1_000
LABELS_MAX: Final = 20
LABEL_GAIN: Final = 1.1
_TIME_NAME: Final = re.compile(r"(_?time( ?stamp)?|date[ _]?(time)?|period|zeit|datum|ts)\b", re.IGNORECASE)
_INDEX_NAMES: Final = ("", "#", "id", "index", "no", "no.", "nr", "row", "unnamed: 0")
_EDGE_NAMES: Final = (("caller", "callee"), ("source", "target"), ("from", "to"), ("client", "server"), ("parent", "child"))

MISSING: Final = frozenset(
    ("", "-", "--", "–", "—", "?", "n/a", "n.a.", "na", "nan", "null", "none", "undefined", "no data", "#n/a", "#div/0!", "#value!", "\\n")
) | {"inf", "+inf", "-inf"}  # Prometheus's result of a division by zero
_PLAIN: Final = (
    *("", "%", "%H", "s", "B", "b", "p", "c", "req", "ops", "rps", "rd", "wr", "io", "msg", "msgs", "evt", "evts", "rec", "row", "rows"),
    *("Hz", "W", "Wh", "VA", "V", "A", "J", "Ω", "bps", "Bps", "pps", "iops", "rpm", "px", "ppm", "dB", "dBm", "°", "°C", "°F", "℃"),
    *("$", "€", "£", "¥", "₹"),
)
_PREFIXES: Final = {"k": 1, "K": 1, "M": 2, "G": 3, "T": 4, "P": 5}
_UNITS: Final = {
    **{f"{prefix}{gap}{unit}".strip(): 1e3**power for prefix, power in _PREFIXES.items() for unit in _PLAIN for gap in ("", " ")},
    **{f"{prefix}i{unit}": 1024.0**power for prefix, power in _PREFIXES.items() for unit in "Bb"},
    **{f"{word} {unit}".strip(): scale for word, scale in (("Mil", 1e6), ("Bil", 1e9), ("Tri", 1e12)) for unit in _PLAIN},
    **{f"{prefix}{unit}": scale for prefix, scale in (("m", 1e-3), ("µ", 1e-6), ("μ", 1e-6), ("u", 1e-6), ("n", 1e-9)) for unit in "sWVAJ"},
    **{
        word + plural: seconds
        for word, seconds in (("sec", 1.0), ("min", 60.0), ("hour", 3600.0), ("day", 86_400.0), ("week", 604_800.0), ("year", 31_536_000.0))
        for plural in ("", "s")
    },
    **dict.fromkeys(_PLAIN, 1.0),
}
"""Grafana's units. It changes their prefix from row to row, so values are converted to the base unit."""
_NUMBER: Final = re.compile(r"([-+−]?)[$€£¥₹]?((?:\d[\d.,'’ ]{0,60}|[.,]\d{0,60})?\d)([eE][-+]?\d{1,3})? ?(\D{0,10}?)(?:/(?:s|m|min|h))?")
_DIGITS: Final = {
    mark: re.compile(rf"(\d*|[1-9]\d{{0,2}}(?:[{group}'’ ]\d{{2,3}})*[{group}'’ ]\d{{3}})(?:[{mark}](\d+))?")
    for mark, group in (".,", ",.")
}


def parse_number(text: str, decimal: str) -> float | None:
    """Parse a number with locale separators and dashboard units into base units (seconds, bytes).

    Returns None if the text is not a finite number with this decimal mark.
    """
    if text.startswith("(") and text.endswith(")"):
        text = "-" + text[1:-1]
    elif text.endswith("-"):
        text = "-" + text[:-1]
    match = _NUMBER.fullmatch(text)
    digits = _DIGITS[decimal].fullmatch(match[2]) if match else None
    if match is None or digits is None or match[4] not in _UNITS:
        return None
    whole = digits[1] if digits[1].isdecimal() else re.sub(r"\D", "", digits[1])
    value = float(f"{match[1].replace('−', '-')}{whole}.{digits[2] or 0}{match[3] or ''}") * _UNITS[match[4]]
    return value if isfinite(value) and abs(value) < 1e100 else None


def is_number(text: str) -> bool:
    return parse_number(text, ".") is not None or parse_number(text, ",") is not None


def decimal_mark(cells: Iterable[str], delimiter: str) -> tuple[str, str]:
    """A column's decimal mark, and an ambiguous cell if neither the column nor the delimiter settles it."""
    ambiguous = ""
    for cell in cells:
        if "." in cell or "," in cell:
            with_point, with_comma = parse_number(cell, "."), parse_number(cell, ",")
            if (with_point is None) != (with_comma is None):
                return "." if with_comma is None else ",", ""
            if with_point is not None and (delimiter == ";" or (delimiter != "," and "," in cell)):
                ambiguous = ambiguous or cell
    return ".", ambiguous


class Options(NamedTuple):
    """The user's answers to ambiguities."""

    column: str = ""
    date_order: str = ""
    decimal: str = ""


INFER: Final = Options()


def read_series(data: bytes, name: str, options: Options = INFER, counts: bool = False) -> dict[tuple[str, str], Points]:
    """Series by (service, metric). Without a `metric` column each numeric column is a metric.

    Other text columns, such as `pod`, join the service name if they tell rows of the same time apart. The name may be empty.

    counts: read only the first numeric column, and refuse negative values.
    """
    text = decode(data, name)
    series = _json_series(text, name, options, counts) if is_json(text) else _table_series(text, name, options, counts)
    if not series:
        raise ValueError(f"{name}: no rows with a value")
    return {key: sorted(dict.fromkeys(points), key=lambda point: point[0]) for key, points in series.items()}


def _json_series(text: str, name: str, options: Options, counts: bool) -> dict[tuple[str, str], Points]:
    series = read_json(text, name)
    if options.column:
        metrics = sorted({metric for _, metric in series})
        series = {key: points for key, points in series.items() if options.column.lower() in (key[1].lower(), " ".join(key).lower())}
        if not series:
            raise ValueError(f"{name}: found no metric {options.column!r}, expected one of {', '.join(metrics[:20])}")
    if counts:
        first = next((metric for _, metric in series), "")
        series = {key: points for key, points in series.items() if key[1] == first}
        if any(value < 0 for points in series.values() for _, value in points):
            raise ValueError(f"{name}: found a negative value, expected counts")
    return series


def _is_data_row(row: Row) -> bool:
    if len(row.cells) <= 1:
        return False
    return any(is_time(cell, bare_numbers=True) for cell in row.cells[:20])


def _table_series(text: str, name: str, options: Options, counts: bool) -> dict[tuple[str, str], Points]:
    table = parse_table(text, name, _is_data_row)
    sheet = _Sheet(table, f"a time and a {'count' if counts else 'value'}")
    times = sheet.times(options.date_order)
    service, metric = sheet.column("service", "series"), sheet.column("metric")
    columns = sheet.value_columns(options.column)
    labels = sheet.label_columns(times, service, metric, columns)
    names = [" ".join(row.cell(label) for label in labels).strip() for row in sheet.rows]
    series: dict[tuple[str, str], Points] = {}
    for column in columns[:1] if counts or metric is not None else columns:
        title = sheet.header.cell(column)
        if not title or sheet.header.cells.count(title) > 1:
            title = f"{title or 'column'} {column + 1}"
        for row, source, at, value in zip(sheet.rows, names, times, sheet.values(column, options.decimal), strict=True):
            if value is None:
                continue
            if counts and value < 0:
                raise table.error(row, f"{sheet.expected} of zero or more")
            if any(label is not None and not row.cell(label) for label in (service, metric)):
                raise table.error(row, "the service and metric names in every row")
            key = source, title if metric is None else row.cell(metric)
            series.setdefault(key, []).append((at, value))
    return series


def read_edges(data: bytes, name: str) -> set[tuple[str, str]]:
    """The (caller, callee) pairs of a dependency graph."""
    table = parse_table(decode(data, name), name, lambda row: len(row.filled) > 1)
    for start, header in enumerate(table.rows[:SAMPLE_ROWS]):
        titles = [_title(cell) for cell in header.cells]
        if names := next((pair for pair in _EDGE_NAMES if set(pair) <= set(titles)), None):
            caller, callee = map(titles.index, names)
            pairs = {(row.cell(caller), row.cell(callee)) for row in table.rows[start + 1 :] if row.cells != header.cells}
            return {pair for pair in pairs if all(pair)}
    raise ValueError(f"{name}: expected a header with the columns caller and callee")


def _title(cell: str) -> str:
    return cell.partition("(")[0].strip(" :*").lower()


class _Sheet:
    """The data rows of a table, without titles, repeated headers, totals and footnotes."""

    def __init__(self, table: Table, expected: str) -> None:
        self.table = table
        self.expected = expected
        self.time, self.named = self._time_column()
        rows = table.rows
        start = next((index for index, row in enumerate(rows) if self._timed(row) and self._numeric(row)), None)
        if start is None:
            raise table.error([row for row in rows if self._timed(row)][-1], f"{expected}: no row has a number beside its time")
        titled = [index for index in range(start) if len(rows[index].filled) > 1 and not self._timed(rows[index])]
        named = [index for index in titled if _TIME_NAME.match(rows[index].cell(self.time))]
        self.header = Row(0, [])
        if titled:
            index = (named or titled)[-1]
            self.header = rows[index]
            # A row of units or dashes may follow the header.
            start = next(later for later in range(index + 1, start + 1) if re.search(r"\d", "".join(rows[later].cells)))
        end = len(rows)
        while not self._timed(last := rows[end - 1]) and not self._numeric(last) and not last.cell(self.time)[:1].isdecimal():
            end -= 1
        self.rows = [
            row
            for row in rows[start:end]
            if row.cells != self.header.cells and not (any(map(SUMMARY.match, row.cells)) and not self._timed(row))
        ]
        for row in self.rows:
            if self.header.cells and any(map(is_number, row.cells[len(self.header.cells) :])):
                raise table.error(row, f"{len(self.header.cells)} columns; quote numbers that contain the delimiter")
            if len(row.cells) > COLUMNS_MAX:
                raise table.error(row, f"at most {COLUMNS_MAX} columns")

    def _time_column(self) -> tuple[int, bool]:
        """The column, and whether its header says that it holds times."""
        cells = [pair for row in self.table.rows[:SAMPLE_ROWS] for pair in enumerate(row.cells[:COLUMNS_MAX])]
        named = {column for column, cell in cells if _TIME_NAME.match(cell)}
        votes: Counter[int] = Counter()
        for column, cell in cells:
            if is_time(cell, bare_numbers=column in named):
                votes[column] += 1 + (column in named) + 2 * (not is_number(cell))  # byte counts can look like Unix times
        if not self.table.rows:
            raise ValueError(f"{self.table.name}: no rows")
        if not votes:
            raise self.table.error(self.table.rows[:2][-1], f"{self.expected}, such as 1998-04-30 21:30:00,2")
        column = votes.most_common(1)[0][0]
        return column, column in named

    def _timed(self, row: Row) -> bool:
        return is_time(row.cell(self.time), bare_numbers=self.named)

    def _numeric(self, row: Row) -> bool:
        return any(is_number(cell) for column, cell in enumerate(row.cells) if column != self.time)

    def column(self, *names: str) -> int | None:
        """The first text column with one of these names."""
        named = (column for column, cell in enumerate(self.header.cells) if _title(cell) in names)
        texts = (column for column in named if any(_is_text(row.cell(column)) for row in self.rows))
        return next(texts, None)

    def label_columns(self, times: list[float], service: int | None, metric: int | None, values: list[int]) -> list[int]:
        """The service column, and each text column that splits the rows into many more distinct samples."""
        labels = [] if service is None else [service]
        keys = [(at, *(row.cell(each) for each in (service, metric) if each is not None)) for at, row in zip(times, self.rows, strict=True)]
        distinct = len(set(keys))
        for column in [column for column, cell in enumerate(self.rows[0].cells) if _is_text(cell)][:LABELS_MAX]:
            if len(keys) > LABEL_GAIN * distinct and column not in (self.time, service, metric, *values):
                split = [(*key, row.cell(column)) for key, row in zip(keys, self.rows, strict=True)]
                repeats = 2 * len({key[-1] for key in split}) <= len(split)  # unlike a request ID
                if repeats and (count := len(set(split))) > LABEL_GAIN * distinct:
                    labels, keys, distinct = [*labels, column], split, count
        return labels

    def times(self, order: str) -> list[float]:
        cells = [row.cell(self.time) for row in self.rows]
        clock = next((column for column, cell in enumerate(self.rows[0].cells) if ":" in cell and CLOCK.fullmatch(cell)), None)
        if clock is not None and ":" not in cells[0] and not is_number(cells[0]):
            cells = [f"{date} {row.cell(clock)}" for date, row in zip(cells, self.rows, strict=True)]
        distinct = list(dict.fromkeys(cells))
        order = order or self._date_order(distinct)
        parsed = {cell: at for cell in distinct if (at := parse_time(cell, order, self.named)) is not None}
        for row, cell in zip(self.rows, cells, strict=True):
            if cell not in parsed:
                cause = "has an ambiguous day and month; pass --date-order dmy or mdy" if not order and is_time(cell) else "is not a time"
                raise self.table.error(row, f"{self.expected}: {cell[:40]!r} {cause}")
        return [parsed[cell] for cell in cells]

    def _date_order(self, cells: list[str]) -> str:
        """The order that some date requires, or the only one in which a series finer than daily has no month-long gaps."""
        readings: dict[str, list[float]] = {"dmy": [], "mdy": []}
        for cell in cells:
            if not cell[:4].isdecimal():
                valid = {order: at for order in readings if (at := parse_time(cell, order)) is not None}
                if len(valid) == 1:
                    return next(iter(valid))
                for order, at in valid.items():
                    readings[order].append(at)
        gapless = [order for order, times in readings.items() if all(b - a < 7 * 86_400 for a, b in pairwise(sorted(times)))]
        return gapless[0] if len(gapless) == 1 and sampling_interval(sorted(readings[gapless[0]])) < 86_400 else ""

    def value_columns(self, wanted: str) -> list[int]:
        name = wanted.lower() or "value"
        if chosen := [column for column, cell in enumerate(self.header.cells) if name in (cell.lower(), _title(cell))]:
            return chosen
        if wanted:
            raise ValueError(f"{self.table.name}: found no column {wanted!r}, expected one of {', '.join(self.header.filled)}")
        filled: dict[int, list[str]] = {}
        for row in self.rows:
            for column, cell in enumerate(row.cells):
                if column != self.time and cell.lower() not in MISSING and len(sample := filled.setdefault(column, [])) < SAMPLE_ROWS:
                    sample.append(cell)
        numeric = [column for column, sample in sorted(filled.items()) if 2 * sum(map(is_number, sample)) >= len(sample)]
        return [column for column in numeric if _title(self.header.cell(column)) not in _INDEX_NAMES] or numeric or sorted(filled)

    def values(self, column: int, decimal: str) -> list[float | None]:
        cells = [row.cell(column) for row in self.rows]
        decimal, ambiguous = (decimal, "") if decimal else decimal_mark(cells, self.table.delimiter)
        if ambiguous:
            cause = f"the separator in {ambiguous!r} may mark decimals or thousands; pass --decimal point or comma"
            raise self.table.error(self.rows[cells.index(ambiguous)], f"{self.expected}: {cause}")
        parsed = {cell: parse_number(cell, decimal) for cell in set(cells)}
        for row, cell in zip(self.rows, cells, strict=True):
            if parsed[cell] is None and cell.lower() not in MISSING:
                raise self.table.error(row, f"{self.expected}: {cell[:40]!r} is not a number with the decimal mark {decimal!r}")
        return [parsed[cell] for cell in cells]


def _is_text(cell: str) -> bool:
    return cell.lower() not in MISSING and not is_number(cell)
