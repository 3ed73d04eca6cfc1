"""Decodes request bodies into typed structs."""

import re
from typing import Any, Final

import msgspec
from aiohttp import web
from msgspec import Struct

from agent.core.json_depth import check_body_depth
from agent.core.units import with_numbers
from agent.fleet.coordinator.etag import policy_etag
from agent.runtime.api.errors import NO, ApiError

NUMBER_ERROR: Final = re.compile(r"Expected `(float|int)`(?:, got `str`| ([<>]=?) ([0-9.e+-]+)) - at `\$\.(.+)`")
WANTED: Final = {"float": "a number (a duration may be written as 10s, a fraction as 20%)", "int": "a whole number"}
BOUNDS: Final = {"<=": "at most", ">=": "at least", "<": "less than", ">": "more than"}


def check_etag(request: web.Request, policy: Struct | dict[str, Any] | None) -> None:
    """Raise ApiError (412) if `If-Match` does not match the current policy. Call with the policy's lock held."""
    read = request.headers.get("If-Match")
    if read is not None and (policy is None or read != policy_etag(policy)):
        raise ApiError(412, "changed", "the policy has changed since it was read", NO)


async def read_body[T: Struct](request: web.Request, kind: type[T]) -> T:
    """Decode the body, treating an empty one as `{}`.

    Durations, sizes and fractions may have units. Raises ApiError (400) naming the field.
    """
    document: Any = None
    body = await request.read() or b"{}"
    try:
        check_body_depth(body)
        document = msgspec.json.decode(body)
        return msgspec.convert(with_numbers(document, kind), kind)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise ApiError(400, "bad_request", number_error(str(error), document) or f"body: {error}", NO) from None


def number_error(text: str, document: Any) -> str:
    """Reword a decoding error for an invalid (`5 minutes`) or out-of-range number. Empty for other errors."""
    match = NUMBER_ERROR.fullmatch(text)
    if match is None:
        return ""
    kind, compared, bound, path = match.groups()
    for part in re.findall(r"[^.\[\]]+", path):
        if isinstance(document, list) and part.isdigit():
            document = document[int(part)]
        else:
            document = document.get(part) if isinstance(document, dict) else None
    found = f"found {str(document)[:60]!r}, " if isinstance(document, str | int | float) else ""
    return f"{path}: {found}expected {f'{BOUNDS[compared]} {float(bound):g}' if compared else WANTED[kind]}"
