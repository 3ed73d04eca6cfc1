"""Every text is cut into pieces that a small model can read."""

from hypothesis import example, given
from hypothesis import strategies as st

from agent.roleplay.chat.embeddings.pieces import PIECES_MAX, pieces_of


@example("*", 3000)
@given(st.text("ab 竜.?\n*", max_size=60), st.sampled_from([1, 20, 3000]))
def test_pieces_are_short_and_lose_no_letter_of_a_short_text(text, repeats):
    pieces = pieces_of(text * repeats)
    assert len(pieces) <= PIECES_MAX
    assert all(0 < len(piece) <= 400 for piece in pieces)
    if repeats == 1:
        assert list(filter(str.isalpha, "".join(pieces))) == list(filter(str.isalpha, text))
