"""Cuts a text into the pieces that each get a vector. A small model reads only a few hundred tokens, and blurs a fact in a long text."""

from typing import Final

from agent.documents.search.words import sentences_of

PIECE_BYTES: Final = 400
PIECES_MAX: Final = 16


def pieces_of(text: str) -> list[str]:
    """Runs of whole sentences. A very long text keeps its start and its end."""
    half = PIECE_BYTES * PIECES_MAX // 2
    if len(text) > 2 * half:
        text = f"{text[:half]}\n{text[-half:]}"
    pieces: list[str] = []
    for sentence in sentences_of(text):
        if pieces and len((pieces[-1] + sentence).encode()) <= PIECE_BYTES:
            pieces[-1] += sentence
        else:
            pieces.append(sentence)
    del pieces[PIECES_MAX // 2 : -PIECES_MAX // 2]
    return [" ".join(piece.split())[:PIECE_BYTES] for piece in pieces]  # a sentence may end in any amount of punctuation
