"""Keeps the reviews in flight within the injector's memory."""

import asyncio
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from agent.core.json_depth import count_values, is_deeper
from agent.runtime.byte_budget import SMALL_RESPONSE_BYTES, Claim, Use, shared_budget

REVIEW_BYTES_MAX: Final = 8 * 1024 * 1024
"""The API server accepts 3 MiB requests, and a review contains the object at most twice."""
VALUES_MAX: Final = 200_000
DEPTH_MAX: Final = 100
"""The injector copies and compares a pod recursively. Real ones have fewer than 20 levels."""
_VALUE_BYTES: Final = 250
"""What a decoded value takes, with its copies."""
_TEXT_COST: Final = 4
_WAIT_S: Final = 10.0
"""The API server's default timeout for a webhook."""


async def limit_reviews(reviews: dict[str, int], request: web.Request, handler: Handler) -> web.StreamResponse:
    """Large reviews wait for room in the byte budget: for their text before it is read, and for their values before they are decoded.

    This is a middleware, once it has `reviews`, the counts by outcome.
    """
    if not request.body_exists:
        return await handler(request)
    claims: list[Claim] = []

    async def claim(use: Use, size: int) -> None:
        if size > _TEXT_COST * SMALL_RESPONSE_BYTES:
            claims.append(await shared_budget().acquire(use, size))

    def refusal(status: int, text: str) -> web.Response:
        reviews["bad"] += 1
        return web.json_response({"error": text}, status=status)

    try:
        try:
            async with asyncio.timeout(_WAIT_S):
                await claim(Use.REQUEST, _TEXT_COST * min(request.content_length or REVIEW_BYTES_MAX, REVIEW_BYTES_MAX))
                body = await request.read()
                if is_deeper(body, DEPTH_MAX):
                    return refusal(400, f"the review is nested more than {DEPTH_MAX} levels deep")
                if (values := count_values(body, VALUES_MAX)) > VALUES_MAX:
                    return refusal(413, f"the review has more than {VALUES_MAX} JSON values")
                await claim(Use.LARGE_REQUEST, _VALUE_BYTES * values)
        except TimeoutError:
            return refusal(503, f"the review did not arrive, or found no room, within {_WAIT_S:g} s")
        return await handler(request)
    finally:
        for held in claims:
            held.release()
