"""A query's vectors, as they travel to the owners of the searched documents."""

from collections.abc import Awaitable, Callable

from msgspec import Struct


class Model(Struct, frozen=True, array_like=True):
    tag: int
    """A hash of its name and its dimensions, which marks the vectors that it has computed."""
    dimensions: int
    baseline: float
    """The cosine of unrelated texts, which is near 0 for some models and 0.7 for others. Similarities run from 0 here to 1."""


class Meaning(Struct, frozen=True, array_like=True):
    model: Model
    vectors: list[bytes]
    """One for each topic of the query: little-endian 32-bit floats, of unit length."""


MeaningOf = Callable[[list[str]], Awaitable[Meaning | None]]
"""Embeds a query's topics. The result is None if there is no embedder, or if it is late."""
