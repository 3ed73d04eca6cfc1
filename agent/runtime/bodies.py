"""Reads JSON request bodies for the admin and coordinator servers."""

import gc
import json
from typing import Any

from aiohttp import web


async def read_json(request: web.Request) -> Any:
    """Parse the body as JSON. Raises ValueError with the reason.

    Garbage collection is paused while parsing. Excessive nesting is detected only at the recursion limit, where any finalizer run by the
    collector would also fail, leaving only a line on standard error.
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
