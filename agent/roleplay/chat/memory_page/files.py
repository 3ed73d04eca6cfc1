"""Serves the memory page's files, which hold no user's data and need no token."""

from functools import cache
from pathlib import Path
from typing import Final

from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError

RESOURCE: Final = "memory-page"


@cache
def _files() -> tuple[dict[str, tuple[str, bytes, str]], bytes]:
    """With their headers."""
    from agent.runtime.pages import SAFE, Pages

    return Pages(Path(__file__).parent / "ui").files, "".join(f"{name}: {value}\r\n" for name, value in SAFE.items()).encode()


def serve(owner: object, call: Call) -> None:
    files, fields = _files()
    found = files.get(call.plan.name.decode(errors="replace") or "index.html")
    if found is None:
        raise ApiError(404, "not_found", "the page has no such file", NO)
    kind, body, _ = found
    call.reply(200, f"{kind}; charset=utf-8".encode(), body, fields)
