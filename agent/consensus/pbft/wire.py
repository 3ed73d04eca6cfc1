"""Encodes and decodes PBFT messages, checking the bounds of every incoming number, length and count."""

from collections.abc import Callable
from hashlib import sha256
from typing import Any, Final

import msgspec

from agent.consensus.pbft import messages as m
from agent.consensus.replica.log import COMMAND, EPOCH, NOOP, Entry

MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
NUMBER_MAX: Final = 2**53 - 1
VOTERS_MAX: Final = 64
WINDOW_MAX: Final = 1024
ITEM_BYTES_MAX: Final = 1024 * 1024
DIGEST_BYTES: Final = 32
SIG_BYTES_MAX: Final = 128
KINDS: Final = (COMMAND, NOOP, EPOCH)

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(m.Message)


class WireError(ValueError):
    """The peer sent a malformed or out-of-bounds message."""


def encode(message: m.Message) -> bytes:
    return _encoder.encode(message)


def statement(context: bytes, content: tuple[object, ...]) -> bytes:
    """Return the bytes to sign. The context separates groups, epochs and other uses of the key."""
    return b"pilotfish pbft 1\x00" + _encoder.encode((context, content))


def request_digest(request: m.Request) -> bytes:
    return sha256(_encoder.encode(request.signed_fields())).digest()


def batch_digest(batch: m.Batch) -> bytes:
    """Hash a batch without its signatures, so that the digest survives their removal."""
    if not batch.requests:
        return m.NULL
    return sha256(b"".join((b"batch", batch.view.to_bytes(8, "big"), *map(request_digest, batch.requests)))).digest()


def table_digest(rows: tuple[m.Row, ...]) -> bytes:
    return sha256(b"table" + _encoder.encode(rows)).digest()


def decode(data: bytes) -> m.Message:
    """Raises `WireError`."""
    if len(data) > MESSAGE_BYTES_MAX:
        raise WireError(f"a message of {len(data)} bytes, at most {MESSAGE_BYTES_MAX} are read")
    try:
        message: m.Message = _decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, OverflowError) as error:
        raise WireError(str(error)) from None
    check(message)
    return message


def check(message: m.Message) -> None:
    """Raises `WireError` where a field is out of its bounds."""
    _CHECKS[type(message)](message)


def _number(*values: int) -> None:
    for value in values:
        if not 0 <= value <= NUMBER_MAX:
            raise WireError(f"{value} is out of range")


def _digest(*values: bytes) -> None:
    for value in values:
        if len(value) != DIGEST_BYTES:
            raise WireError(f"a digest of {len(value)} bytes")


def _sig(*values: bytes) -> None:
    for value in values:
        if len(value) > SIG_BYTES_MAX:
            raise WireError(f"a signature of {len(value)} bytes")


def _check_count(count: int, limit: int) -> None:
    if count > limit:
        raise WireError(f"{count} in a list of at most {limit}")


def _request(message: m.Request) -> None:
    _number(message.origin, message.number)
    _sig(message.sig)
    if message.kind not in KINDS:
        raise WireError(f"a request of kind {message.kind}")
    if not 0 < len(message.items) <= 65_536:
        raise WireError(f"a request of {len(message.items)} commands")
    if max(map(len, message.items)) > ITEM_BYTES_MAX:
        raise WireError(f"a command above {ITEM_BYTES_MAX} bytes")


def _batch(message: m.Batch) -> None:
    _number(message.view)
    _check_count(len(message.requests), 65_536)
    for request in message.requests:
        _request(request)


def _vote(message: m.Proposal | m.Prepare | m.Commit) -> None:
    _number(message.view, message.seq)
    _digest(message.digest)
    _sig(message.sig)
    if isinstance(message, m.Prepare):
        _sig(message.shown)
    if not isinstance(message, m.Proposal):
        _number(message.sender)


def _pre_prepare(message: m.PrePrepare) -> None:
    _vote(message.proposal)
    _batch(message.batch)


def _checkpoint(message: m.Checkpoint | m.SnapshotAttestation) -> None:
    _number(message.seq, message.index, message.term, message.sender)
    _digest(message.chain, message.table)
    _sig(message.sig)
    if isinstance(message, m.SnapshotAttestation):
        _number(message.size)
        _digest(message.digest)


def check_proof(proof: tuple[m.Checkpoint, ...]) -> None:
    _check_count(len(proof), VOTERS_MAX)
    for message in proof:
        _checkpoint(message)


def _view_change(message: m.ViewChange) -> None:
    _number(message.view, message.stable, message.sender)
    _sig(message.sig)
    check_proof(message.proof)
    _check_count(len(message.prepared), WINDOW_MAX)
    for cert in message.prepared:
        _number(cert.view, cert.seq)
        _digest(cert.digest)
        _sig(cert.shown)
        _votes(cert.prepares)


def _new_view(message: m.NewView) -> None:
    _number(message.view)
    _sig(message.sig)
    _check_count(len(message.changes), VOTERS_MAX)
    _check_count(len(message.proposals), WINDOW_MAX)
    for change in message.changes:
        _view_change(change)
    for proposal in message.proposals:
        _vote(proposal)


def _rows(rows: tuple[m.Row, ...]) -> None:
    _check_count(len(rows), 1024)
    for origin, last, bits in rows:
        _number(origin, last)
        if len(bits) != DIGEST_BYTES:
            raise WireError(f"a row of {len(bits)} bytes")


def _entries(message: m.EntriesAre) -> None:
    _number(message.seq)
    _check_count(len(message.entries), 65_536)
    for entry in message.entries:
        _entry(entry)
    _rows(message.table or ())


def _entry(entry: Entry) -> None:
    _number(entry.term, entry.index)
    if not 0 <= entry.kind <= 3:
        raise WireError(f"an entry of kind {entry.kind}")


def _offer(message: m.Offer) -> None:
    _check_count(len(message.vouches), VOTERS_MAX)
    for vouch in message.vouches:
        _checkpoint(vouch)
    _rows(message.table)


def _read_answer(message: m.ReadAnswer) -> None:
    _number(message.nonce, message.index, message.sender)
    _sig(message.sig)


def _decision(message: m.Decision) -> None:
    _number(message.view, message.seq)
    _digest(message.digest)
    _votes(message.commits)


def _votes(votes: tuple[tuple[int, bytes], ...]) -> None:
    _check_count(len(votes), VOTERS_MAX)
    for sender, sig in votes:
        _number(sender)
        _sig(sig)


def _fetch_batch(message: m.FetchBatch) -> None:
    _number(message.seq)
    _digest(message.digest)


def _batch_is(message: m.BatchIs) -> None:
    _number(message.seq)
    _batch(message.batch)


_CHECKS: Final[dict[type, Callable[[Any], None]]] = {
    m.Request: _request,
    m.PrePrepare: _pre_prepare,
    m.Prepare: _vote,
    m.Commit: _vote,
    m.Checkpoint: _checkpoint,
    m.ViewChange: _view_change,
    m.NewView: _new_view,
    m.Status: lambda message: _number(message.view, message.executed, message.stable),
    m.StableProof: lambda message: check_proof(message.proof),
    m.FetchBatch: _fetch_batch,
    m.BatchIs: _batch_is,
    m.FetchEntries: lambda message: _number(message.index, message.seq),
    m.EntriesAre: _entries,
    m.SnapshotAttestation: _checkpoint,
    m.Offer: _offer,
    m.FetchChunk: lambda message: _number(message.index, message.offset),
    m.Part: lambda message: _number(message.index, message.offset),
    m.ReadRequest: lambda message: _number(message.nonce),
    m.ReadAnswer: _read_answer,
    m.Decision: _decision,
}
