"""Takes the tokens of many replies in one request, and passes them on in one call to each owner.

It accepts only what extends a reply in memory. The writer sends anything else to the reply's own route, which reports why.

A busy owner passes the tokens to their watchers at once, but responds only at its clock's next tick. A writer has one request
in flight, so its next one brings several tokens.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.json import Decoder, encode

from agent.core.access import RequiredGrant
from agent.documents.interface.owners import Forwarder, Operation
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import ReplyTokens
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.replies.reply_tokens import is_plain_addition, reply_key
from agent.runtime.api.bodies import Body
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.errors import ApiError
from agent.runtime.api.typed import typed_api
from agent.runtime.token_clock import INTERVAL_S, TokenClock

OWNER_WAIT_S: Final = 0.25 + INTERVAL_S
"""An owner that hangs delays the other owners' replies once, by this long."""


class AddressedTokens(Body):
    persona: Annotated[str, Meta(pattern="^[^/]+$")]
    conversation: str
    id: str
    alternative: str
    tokens: ReplyTokens


class TokenBatch(Body):
    replies: Annotated[list[AddressedTokens], Meta(max_length=256)]


class TokensAccepted(Struct, frozen=True):
    """In the order of the request. Where it is false, send the same tokens to `POST personas/{name}/stream`."""

    accepted: list[bool]


_BATCH: Final = Decoder(TokenBatch)
_WRITE: Final = Operation("reply.write", bytes, list[bool])
"""A batch as JSON, since parts may hold numbers that MessagePack cannot."""


async def _write(forwarder: Forwarder, call: Call, batch: TokenBatch) -> TokensAccepted:
    accepted = [False] * len(batch.replies)
    deadline = asyncio.get_running_loop().time() + OWNER_WAIT_S
    by_partition: dict[int, list[int]] = defaultdict(list)
    for index, reply in enumerate(batch.replies):
        by_partition[ids.home_partition(reply.conversation)].append(index)

    async def write_share(partitions: list[int]) -> None:
        indexes = [index for partition in partitions for index in by_partition[partition]]
        share = encode(TokenBatch(replies=[batch.replies[index] for index in indexes]))
        with suppress(ApiError):
            outcomes = await forwarder.call(partitions[0], _WRITE, share, deadline)
            for index, outcome in zip(indexes, outcomes, strict=True):
                accepted[index] = outcome

    writes = list(map(write_share, forwarder.shares(by_partition).values()))
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline):
            await (writes[0] if len(writes) == 1 else asyncio.gather(*writes))
    return TokensAccepted(accepted)


def serve_batches(forwarder: Forwarder, replies: Replies) -> None:
    forwarder.handle(_WRITE, partial(_write_here, forwarder, replies, TokenClock()))


async def _write_here(forwarder: Forwarder, replies: Replies, clock: TokenClock, share: bytes, peer: str) -> list[bool]:
    items = _BATCH.decode(share).replies
    served = set(filter(forwarder.serves, {ids.home_partition(item.conversation) for item in items}))

    def accept(item: AddressedTokens) -> bool:
        reply = replies.get(reply_key(item.persona, item.conversation, item.id, item.alternative))
        if reply is None or reply.is_leaving_cell:
            return False
        if ids.home_partition(item.conversation) not in served or not is_plain_addition(item.tokens, reply):
            return False
        replies.write(reply, item.tokens)
        return True

    accepted = [accept(item) for item in items]
    have_begun = all(item.tokens.offset or item.tokens.text or item.tokens.parts for item in items)
    if clock.is_busy() and have_begun and all(accepted):  # neither a first token nor a stop may wait
        await clock.wait_for_tick()
    return accepted


def _write_personas(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents")
    for persona in {reply.persona for reply in call.read_body(_BATCH).replies}:
        yield RequiredGrant("documents", "write", f"personas/{persona}/".encode())


API: Final = typed_api(
    Endpoint(
        "POST",
        "reply-tokens",
        _write,
        summary="Add tokens to several streaming messages",
        body=TokenBatch,
        response=TokensAccepted,
        access=_write_personas,
        operation_id="write_reply_tokens",
    )
)
"""Its owner is the forwarder."""
