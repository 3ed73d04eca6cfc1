"""Finds the SQL statements in the body of an SQL or PL/pgSQL function, and the variables that it may assign.

It reads PostgreSQL's own tokens, but not PL/pgSQL's grammar, so it errs toward finding too many assignments.
"""

from dataclasses import dataclass, field
from itertools import islice, pairwise, takewhile
from typing import Final, NamedTuple

import postgast
from postgast import pg_query_pb2 as pg

_STATEMENT_STARTS: Final = ("select", "insert", "update", "delete", "with", "perform")
_BEFORE_ONE_TARGET: Final = ("", ";", "begin", "then", "else", "loop", "declare")
"""An assignment or a declaration can follow these."""
_BEFORE_TARGET_LIST: Final = ("for", "foreach", "into", "diagnostics", "call", "cursor")
Name = tuple[str, ...]


class _Token(NamedTuple):
    text: str

    @property
    def word(self) -> str:
        """For comparison with keywords and punctuation."""
        return self.text.lower()

    @property
    def name(self) -> str:
        return self.text[1:-1].replace('""', '"') if self.text.startswith('"') else self.text.lower()


@dataclass(slots=True)
class RoutineBody:
    statements: list[str] = field(default_factory=list)
    """As plain SQL, without INTO."""
    assigned: dict[Name, list[str | None]] = field(default_factory=dict)
    """For each assignment or declaration, the words that follow the name, or None if it gets its value in another way."""
    other_names: set[str] = field(default_factory=set)
    """The parts of all names outside these statements, except in %TYPE and %ROWTYPE."""


def read_body(source: str) -> RoutineBody:
    """Raises `postgast.PgQueryError` if the source has no valid tokens."""
    return _Reader(source).read()


def alter_table_spans(code: bytes) -> list[tuple[int, int]]:
    """Where each ALTER TABLE statement starts and ends, without its semicolon."""
    try:
        tokens = _scan(code.decode())
    except postgast.PgQueryError:
        return []  # the server reports it
    spans = []
    start = None
    for token, following in pairwise(tokens):
        if (token.token, following.token) == (pg.ALTER, pg.TABLE):
            start = token.start
        elif start is not None and code[following.start : following.end] == b";":
            spans.append((start, following.start))
            start = None
    return spans


def _scan(source: str) -> list[pg.ScanToken]:
    return [token for token in postgast.scan(source).tokens if token.token not in (pg.SQL_COMMENT, pg.C_COMMENT)]


class _Reader:
    def __init__(self, source: str) -> None:
        data = source.encode()
        self._tokens = [_Token(data[token.start : token.end].decode()) for token in _scan(source)]
        self._at = 0
        self._body = RoutineBody()

    def _word(self, offset: int = 0) -> str:
        position = self._at + offset
        return self._tokens[position].word if 0 <= position < len(self._tokens) else ""

    def read(self) -> RoutineBody:
        in_target_list = False
        while word := self._word():
            if word in _STATEMENT_STARTS:
                self._read_statement()
                continue
            if word in _BEFORE_TARGET_LIST or word in (";", "in"):
                in_target_list = word in _BEFORE_TARGET_LIST
            is_target = in_target_list or self._word(-1) in _BEFORE_ONE_TARGET
            name = self._read_name()
            if is_target:
                self._note_assignment(name, None if in_target_list else self._rest_of_statement())
            if not (self._word() == "%" and self._word(1) in ("type", "rowtype")):
                self._body.other_names.update(name)
        return self._body

    def _note_assignment(self, name: Name, rest: str | None = None) -> None:
        self._body.assigned.setdefault(name, []).append(rest)

    def _rest_of_statement(self) -> str:
        following = takewhile(lambda token: token.text != ";", islice(self._tokens, self._at, None))
        return " ".join(token.text if token.text.startswith('"') else token.word for token in following)

    def _read_name(self) -> Name:
        """Consume one token, or a dotted name."""
        parts = [token.name for token in self._tokens[self._at : self._at + 1]]
        self._at += 1
        while self._word() == "." and self._word(1):
            parts.append(self._tokens[self._at + 1].name)
            self._at += 2
        return tuple(parts)

    def _read_statement(self) -> None:
        """Consume a statement up to its semicolon, its LOOP or the parenthesis around it."""
        pieces: list[str] = []
        depth = 0
        while word := self._word():
            if depth == 0 and word in (";", ")", "loop"):
                break
            if word == "into" and self._word(-1) != "insert":
                self._read_into_targets()
                continue
            depth += {"(": 1, ")": -1}.get(word, 0)
            is_perform = word == "perform" and not pieces
            pieces.append("SELECT" if is_perform else self._tokens[self._at].text)
            self._at += 1
        self._body.statements.append(" ".join(pieces))

    def _read_into_targets(self) -> None:
        self._at += 2 if self._word(1) == "strict" else 1
        self._note_assignment(self._read_name())
        while self._word() == ",":
            self._at += 1
            self._note_assignment(self._read_name())
