"""Reads JSON request bodies for the admin and coordinator servers."""

import gc
import json
from typing import Any

from aiohttp import web


async def read_json(request: web.Request) -> Any:
    """Raises ValueError, which says why it is none.

    The garbage collector rests meanwhile. Nesting that is too deep is noticed at the end of the stack, where a finalizer that the
    collector calls would fail too, unheard but for a line on standard error.
    """
    try:
        text = await request.text()
    except LookupError as error:  # an unknown charset
        raise ValueError(str(error)) from None
    collecting = gc.isenabled()
    gc.disable()
    try:
        return json.loads(text)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    finally:
        if collecting:
            gc.enable()
