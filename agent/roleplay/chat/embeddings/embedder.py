"""Calls a server with OpenAI's `/v1/embeddings`, and keeps a slow one from delaying searches."""

import asyncio
import math
import time
from collections import deque
from typing import Final
from zlib import crc32

import msgspec
from msgspec import Struct

from agent.documents.destinations.webhook import requested_pause_s
from agent.documents.search.meaning import Meaning, Model
from agent.documents.search.relevance import Array, numpy
from agent.roleplay.chat.config import EmbeddingsConfig
from agent.roleplay.chat.embeddings.pieces import PIECE_BYTES, pieces_of
from agent.roleplay.chat.model_server import ModelServer
from agent.runtime.local_request import ResponseError
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

BATCH_TIMEOUT_S: Final = 60.0
QUERY_TIMEOUT_S: Final = 5.0
"""A query's call outlasts its search, so that a new connection or a model's loading can finish."""
QUERIES_MAX: Final = 256
MISSES_MAX: Final = 3
"""After this many late or failed queries in a row, searches stop waiting until one is on time again."""
LATENCIES_MAX: Final = 20
WARNING_INTERVAL_S: Final = 600.0
DIMENSIONS_MAX: Final = 8192
INLINE_BYTES_MAX: Final = 64 * 1024
"""A larger response is decoded on a thread."""
_REFUSALS: Final = frozenset({400, 413, 422, 424, 500})
"""The statuses that an input may have caused. llama.cpp responds with 500 to one that is too long."""
_UNRELATED: Final = (
    "The train leaves at noon.",
    "I like strawberry jam.",
    "Could you explain long division?",
    "She painted the fence green.",
    "Wolves hunt in packs.",
    "My password has expired.",
)


class EmbeddingError(Exception):
    """Its text never quotes the response, which may repeat what a user has written."""

    def __init__(self, text: str, *, may_be_input: bool = False, pause_s: float = 0.0) -> None:
        super().__init__(text)
        self.may_be_input = may_be_input
        self.pause_s = pause_s
        """How long the server wants no further request."""


class _Embedding(Struct):
    embedding: list[float]
    index: int = 0


class _Response(Struct):
    data: list[_Embedding]


_decode_response = msgspec.json.Decoder(_Response).decode


def _unit_vectors(body: bytes, count: int) -> Array:
    try:
        items = sorted(_decode_response(body).data, key=lambda item: item.index)
    except msgspec.MsgspecError:
        raise EmbeddingError("the response is not a list of embeddings", may_be_input=True) from None
    lengths = {len(item.embedding) for item in items}
    if len(items) != count or len(lengths) != 1 or not 0 < min(lengths) <= DIMENSIONS_MAX:
        raise EmbeddingError(f"expected {count} embeddings of one size up to {DIMENSIONS_MAX}, found {len(items)} of {sorted(lengths)}")
    vectors = numpy.array([item.embedding for item in items])
    norms = numpy.linalg.norm(vectors, axis=1, keepdims=True)
    return (vectors / numpy.where(norms > 0, norms, 1.0)).astype("<f4")


class Embedder:
    def __init__(self, config: EmbeddingsConfig, server: ModelServer, log: Logger) -> None:
        self.model_name = config.model
        self.wait_s = config.wait
        self.model: Model | None = None
        """None until `probe` has succeeded, and after the server has changed its dimensions."""
        self.missed_queries = 0
        self.query_error = ""
        """Until a query succeeds again."""
        self.queried_at = -math.inf
        self._server = server
        self._log = log
        self._latencies_s: deque[float] = deque(maxlen=LATENCIES_MAX)
        self._warn_at = 0.0
        self._misses = 0
        self._queries = TaskSet()

    async def probe(self) -> Model:
        """Learn what the server's vectors are like. Raises EmbeddingError."""
        vectors = await self._request(list(_UNRELATED), BATCH_TIMEOUT_S)
        count, dimensions = vectors.shape
        cosines = (vectors @ vectors.T)[numpy.triu_indices(count, 1)]
        baseline = float(cosines.mean().clip(0.0, 0.95))
        self.model = Model(crc32(f"{self.model_name} {dimensions} {PIECE_BYTES}".encode()), dimensions, baseline)
        return self.model

    async def embed(self, model: Model, texts: list[str], timeout_s: float = BATCH_TIMEOUT_S) -> Array:
        """One row of unit length for each text. Raises EmbeddingError."""
        vectors = await self._request(texts, timeout_s)
        if vectors.shape[1] != model.dimensions:
            self.model = None
            raise EmbeddingError(f"the embeddings now have {vectors.shape[1]} dimensions instead of {model.dimensions}")
        return vectors

    async def _request(self, texts: list[str], timeout_s: float) -> Array:
        data = msgspec.json.encode({"model": self.model_name, "input": texts})
        try:
            async with asyncio.timeout(timeout_s), self._server.post(self.model_name, data, {}) as response:
                body = await response.read()
        except TimeoutError:
            raise EmbeddingError(f"no response within {timeout_s:g} s") from None
        except ResponseError as error:
            raise EmbeddingError(f"the request failed: {type(error).__name__}") from None
        status = response.head.status
        if status != 200:
            retry_after = (response.head.get(b"retry-after") or b"").decode("latin-1")
            pause_s = requested_pause_s(status, retry_after, time.time()) if status == 429 else 0.0
            raise EmbeddingError(f"the response has status {status}", may_be_input=status in _REFUSALS, pause_s=pause_s)
        if len(body) > INLINE_BYTES_MAX:
            return await asyncio.to_thread(_unit_vectors, body, len(texts))
        return _unit_vectors(body, len(texts))

    async def meaning_of(self, texts: list[str]) -> Meaning | None:
        """Of each text's first piece. None if a text is blank, or if the server has not responded within `wait_s`."""
        pieces = [piece for text in texts for piece in pieces_of(text[:PIECE_BYTES])[:1]]
        if len(pieces) < len(texts):
            return None
        self.queried_at = time.monotonic()
        is_failing = self._misses >= MISSES_MAX
        if self.model is not None and len(self._queries) < (1 if is_failing else QUERIES_MAX):
            query = self._queries.start(self._embed_query(self.model, pieces))
            if not is_failing:
                await asyncio.wait([query], timeout=self.wait_s)
                if query.done() and (meaning := query.result()) is not None:
                    return meaning
                self._misses += 1
        self.missed_queries += 1
        return None

    async def _embed_query(self, model: Model, pieces: list[str]) -> Meaning | None:
        started = time.monotonic()
        try:
            vectors = await self.embed(model, pieces, max(QUERY_TIMEOUT_S, self.wait_s))
        except EmbeddingError as error:
            self.query_error = str(error)
            return None
        self.query_error = ""
        self._latencies_s.append(time.monotonic() - started)
        if self._latencies_s[-1] <= self.wait_s:
            self._misses = 0
        elif started >= self._warn_at and (wait := self.suggested_wait()):
            self._warn_at = started + WARNING_INTERVAL_S
            advice = f"most searches match words alone; set chat.embeddings.wait to {wait}"
            self._log.warning("embedding_queries_late", text=advice)
        return Meaning(model, [vector.tobytes() for vector in vectors])

    def suggested_wait(self) -> str:
        """Return a `wait` that the latest queries would have met, if most have missed the set one."""
        late = sorted(latency for latency in self._latencies_s if latency > self.wait_s)
        if len(late) < MISSES_MAX or 2 * len(late) <= len(self._latencies_s):
            return ""
        usual_s = late[-2]  # the slowest may have loaded the model
        return f"{math.ceil(1.5 * usual_s * 10) * 100}ms"

    async def close(self) -> None:
        self._queries.cancel()
