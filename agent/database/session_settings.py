"""A session's settings, kept as SQL that can establish them on any pooled connection."""

import re
from typing import Final

from agent.core.units import quantity
from agent.database.sql.errors import LIMIT_EXCEEDED, SqlError, unsupported
from agent.database.sql.plan import SET, StatementPlan
from agent.database.sql.quoting import render
from agent.database.sql.utility import check_setting

MAX_LAG: Final = "pilotfish.max_lag"
OUTAGE_LAG: Final = "pilotfish.max_lag_in_outage"
_LAG_SETTINGS: Final = (MAX_LAG, OUTAGE_LAG)
_BYTES_MAX: Final = 64 * 1024
_KEPT_BY_RESET_ALL: Final = ("role", "session_authorization")


def _parse_lag(name: str, text: str) -> float:
    seconds = 0 if text in ("", "0") else quantity(text, "duration")
    if seconds is None:
        raise SqlError("22023", f'invalid value for {name}: "{text}"', "Use a duration such as '500ms', or 0 for the primary.")
    return seconds


def _command_line_settings(options: str) -> dict[str, str]:
    settings = {}
    for word in re.findall(r"(?:\\.|\S)+", options):
        unescaped = re.sub(r"\\(.)", r"\1", word)
        name, equals, value = unescaped.removeprefix("-c").removeprefix("--").partition("=")
        if equals:
            settings[name.replace("-", "_")] = value
        elif name:
            raise unsupported(f'the startup option "{word}" is not supported', "Use -c name=value.")
    return settings


def assignment(name: str, value: str, local: bool) -> tuple[StatementPlan, bytes]:
    """A statement that gives a setting the value that the server reported."""
    check_setting(name, value)
    plan = StatementPlan(SET, name, "SET")
    plan.value, plan.local = value, local
    return plan, _set_config(name, value, local)


def _set_config(name: str, value: str, local: bool) -> bytes:
    return render(t"SELECT pg_catalog.set_config({name}, {value}, {local})").encode()


class SessionSettings:
    def __init__(self, startup: dict[str, str]) -> None:
        given = _command_line_settings(startup.get("options", "")) | startup
        values = {name.lower(): value for name, value in given.items() if name not in ("user", "database", "options")}
        for name, value in values.items():
            check_setting(name, value)
        self._startup = dict(sorted(values.items()))
        self._changed: dict[str, bytes] = {}
        self.application = values.get("application_name", "")
        self._startup_lags = {name: _parse_lag(name, values.get(name, "")) for name in _LAG_SETTINGS}
        self._lags = dict(self._startup_lags)

    @property
    def max_lag_s(self) -> float:
        """How far behind a replica may be. With 0, the session reads only from primaries."""
        return self._lags[MAX_LAG]

    @property
    def outage_lag_s(self) -> float:
        """The same while the replica's primary is unreachable."""
        return self._lags[OUTAGE_LAG]

    def names(self) -> set[str]:
        return {*self._startup, *self._changed}

    def sql(self) -> bytes:
        # The line break ends any trailing comment.
        return b"".join(statement + b"\n;" for statement in (*self.restore(""), *self._changed.values()))

    def restore(self, name: str, local: bool = False) -> list[bytes]:
        """The statements that bring back the startup value of one setting, or of all."""
        return [_set_config(setting, value, local) for setting, value in self._startup.items() if name in ("", setting)]

    def check(self, plan: StatementPlan, sql: bytes) -> None:
        if plan.kind == SET:
            other_bytes = sum(len(old) for name, old in self._changed.items() if name != plan.name)
            if len(sql) + other_bytes > _BYTES_MAX:
                raise SqlError(LIMIT_EXCEEDED, "the session's settings exceed 64 KiB", "RESET those that you no longer need.")
        if plan.name in _LAG_SETTINGS:
            _parse_lag(plan.name, plan.value)

    def commit(self, plan: StatementPlan, sql: bytes) -> None:
        """Record a SET or RESET whose transaction has committed."""
        self._changed.pop(plan.name, None)
        if plan.name == "session_authorization":
            self._changed.pop("role", None)
        if plan.kind == SET:
            self._changed[plan.name] = sql
        elif not plan.name:
            self._changed = {name: old for name, old in self._changed.items() if name in _KEPT_BY_RESET_ALL}
        for name in _LAG_SETTINGS:
            if plan.name in ("", name):
                self._lags[name] = _parse_lag(name, plan.value) if plan.kind == SET else self._startup_lags[name]

    def discard(self) -> None:
        self._changed.clear()
        self._lags = dict(self._startup_lags)
