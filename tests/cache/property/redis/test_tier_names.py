"""Redis record names are unique, decode to their key, and share their hash tag with nothing else."""

from hypothesis import given
from hypothesis import strategies as st

from agent.cache.redis.interfaces import Key
from agent.cache.redis.layout import KeyLayout

TEXTS = st.text(st.characters(exclude_categories=("Cs",)) | st.sampled_from("{}%:2573BD"), max_size=12)
KEYS = st.binary(max_size=12) | TEXTS.map(str.encode)


@given(TEXTS, TEXTS, KEYS)
def test_name_decodes_to_its_key(prefix: str, namespace: str, key: bytes) -> None:
    names = KeyLayout(prefix)
    assert names.key(names.record(namespace, key)) == Key(namespace, key)


@given(TEXTS, st.tuples(TEXTS, KEYS), st.tuples(TEXTS, KEYS))
def test_no_two_keys_have_one_name(prefix: str, one: tuple[str, bytes], other: tuple[str, bytes]) -> None:
    names = KeyLayout(prefix)
    assert (names.record(*one) == names.record(*other)) == (one == other)


@given(KEYS)
def test_foreign_name_decodes_to_no_key(octets: bytes) -> None:
    found = KeyLayout("pf").key(octets)
    assert found is None or octets.startswith(b"pf:o:")
    assert KeyLayout("pf").key(KeyLayout("pf").tag("n", "t")) is None and KeyLayout("pf").key(b"pf:o:n") is None
