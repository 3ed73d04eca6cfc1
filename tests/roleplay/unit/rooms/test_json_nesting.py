"""The JSON text in embeds, formats and presence states has a nesting limit."""

import pytest

from agent.documents.yjs.encoding import MalformedError, parse_json


def test_json_has_at_most_1000_levels() -> None:
    assert isinstance(parse_json(b"[" * 1000 + b"]" * 1000), list)
    with pytest.raises(MalformedError, match="deeper than 1000 levels"):
        parse_json(b"[" * 1001 + b"]" * 1001)
