"""The model's name in bodies that cannot be parsed whole."""

import gzip
import json
from random import Random

import pytest

from agent.proxy.inference.core.request_body import INFLATED_BYTES_MIN, find_model, inflate, with_model

FORM_TYPE = b'multipart/form-data; boundary="edge"'
FORM = (
    b'--edge\r\nContent-Disposition: form-data; name="file"; filename="model"\r\n\r\ndecoy\r\n'
    b'--edge\r\nContent-Disposition: form-data; name="model"\r\nContent-Type: text/plain\r\n\r\nwhisper\r\n--edge--\r\n'
)


def test_only_the_top_level_model_is_found_wherever_the_body_is_cut():
    body = json.dumps({"a": "model", "b": [{"model": "inner"}, '"model": "quoted" } \\'], "model": "org/\u00e9", "c": 1}).encode()
    end = body.index(b', "c"')
    found = [find_model(body[:size], b"") for size in range(len(body))]
    assert set(found[:end]) == {None} and {one.name for one in found[end:]} == {"org/\u00e9"}


@pytest.mark.parametrize(
    ("body", "content_type", "renamed"),
    [
        (b'{"model": "a", "seed": 1.10}', b"", b'{"model":"b","seed":1.10}'),
        (b'{"x": NaN, "model": "a", "cut', b"", b'{"x": NaN, "model": "b", "cut'),
        (FORM, FORM_TYPE, FORM.replace(b"whisper", b"b")),
        (b"[1]", b"", b"[1]"),
    ],
)
def test_renaming_keeps_the_other_values(body, content_type, renamed):
    assert with_model(body, content_type, "b") == renamed


def test_inflation_is_bounded():
    assert inflate(gzip.compress(b"{}"), b"gzip", 100) == (b"{}", True)
    assert inflate(gzip.compress(bytes(4_000_000)), b"gzip", 1 << 24) == (bytes(INFLATED_BYTES_MIN), False)
    assert inflate(b"{}", b"br", 100) == (b"", False)


def test_damaged_bodies_never_raise():
    random = Random(1)
    for body, content_type in [(FORM, FORM_TYPE), (b'{"a": [{"b": "c"}], "model": "whisper"}', b"")] * 1_000:
        at = random.randrange(len(body))
        body = body[:at] + random.choice([b"\\", b'"', b"\xff", b"}", b"\\ud800", b"\r\n", b""]) + body[at + random.randrange(4) :]
        found = find_model(body, content_type)
        assert found is None or 0 < found.start <= found.end <= len(body)
