"""The scanners find every `_method` that a framework finds in a form, wherever the body is cut, and none in an ordinary one."""

import random
import re
import tracemalloc
from email import message_from_bytes
from urllib.parse import unquote_to_bytes, urlencode

import httpx
import pytest

from agent.hooks import testing
from plugins.auth.overrides import ANY_METHOD, body_scanners

FORM = "application/x-www-form-urlencoded"
MULTIPART = "multipart/form-data; boundary=XyZ"
NAMES = ["_method", "payment_method", "method", "order[method]", "_methods", "a b", "é"]
VALUES = ["DELETE", "put", "", "a&_method=DELETE", '\r\nContent-Disposition: form-data; name="_method"\r\n\r\nDELETE', "a" * 5000]


def scan(content_type, body, size=10_000):
    scanners = body_scanners(testing.request("/", {"Content-Type": content_type}, method="POST", body=b"x"))
    return {method for start in range(0, len(body), size) for scanner in scanners for method in scanner.feed(body[start : start + size])}


def may_delete(content_type, body, size=10_000):
    return not scan(content_type, body, size).isdisjoint({"DELETE", ANY_METHOD})


def part(head, value=b"DELETE"):
    return b"--XyZ\r\n%b\r\n\r\n%b\r\n--XyZ--\r\n" % (head, value)


def test_an_ordinary_form_names_only_the_method_in_its_field():
    rng = random.Random(1)
    for _ in range(200):
        fields = {name: rng.choice(VALUES[:3] if name == "_method" else VALUES) for name in rng.sample(NAMES, rng.randrange(1, 5))}
        upload = httpx.Request("POST", "http://web", data=fields, files={"file": ("é; a=b.txt", rng.randbytes(300))})
        size = rng.choice([3, 61, 10_000])
        for content_type, body in ((FORM, urlencode(fields).encode()), (upload.headers["content-type"], upload.read())):
            assert may_delete(content_type, body, size) == (fields.get("_method") == "DELETE"), body


@pytest.mark.parametrize(
    "body",
    [
        b"a=b;_method=delete",
        b"%5F%6dethod=%44ELETE",
        b"a=" + b"b" * 500 + b"&" + b"+%20" * 500 + b".method=DELETE",  # PHP
        b"_method%00" + b"x" * 500 + b"=DELETE",  # PHP
        b"%5B_method]=DELETE",  # Rack 2 and Express
        b"_method[]=DELETE",  # Express
        b"\xef\xbb\xbf_method=DELETE",  # Express
        b"_method=DELETE\0",  # Rack
        b"%u005fmethod=DELETE",  # Jetty
    ],
    ids=range(9),
)
def test_every_spelling_in_a_form_counts(body):
    assert all(may_delete(FORM, body, size) for size in (1, 2, 7, 10_000))


@pytest.mark.parametrize(
    "body",
    [
        part(b"content-disposition: form-data; name=.method"),
        part(b'Content-Disposition: form-data; name="_me\\thod"'),
        part(b'Content-Disposition: form-data; name="_me\r\nthod"'),
        part(b"Content-Disposition: form-data; name*=utf-16''%00%5F%00m%00e%00t%00h%00o%00d"),
        part(b'Content-Disposition: form-data; name="=?utf-8?b?X21ldGhvZA==?="'),
        part(b"Content-ID: _method"),
        part(b"Content-Disposition: form-data; name=_method\r\nContent-Transfer-Encoding: base64", b"REVMRVRF"),
        part(b"X: " + b"a" * 5000 + b"\r\nContent-Disposition: form-data; name=_method"),
        part(b"Content-Disposition: form-data; name=_method").replace(b"\r", b""),
        part(b"Content-Disposition: form-data; name=a") + part(b"Content-Disposition: form-data; name=_method"),
        b"--XyZ\r\nContent-Disposition: form-data; name=_method\r\n\r\nDELETE",
    ],
    ids=range(11),
)
def test_every_spelling_in_an_upload_counts(body):
    assert all(may_delete(MULTIPART, body, size) for size in (1, 7, 10_000))


@pytest.mark.parametrize(
    ("content_type", "is_readable"),
    [
        ("multipart/form-data; boundary=----WebKitFormBoundary7MA4YWxkTrZu0gW", True),
        ("multipart/form-data; boundary=--dio-boundary-0123456789", True),
        ('Multipart/Form-Data; charset=UTF-8; boundary="0a1b-2c"', True),
        ('multipart/related;boundary===12==;type="application/xml"', True),
        (FORM + "; charset=ISO-8859-1", True),
        (FORM + "; charset=ibm037", False),
        ("multipart/form-data", False),
        ("multipart/form-data; boundary=a; boundary=b", False),
        ("multipart/form-data; xboundary=a; boundary=b", False),
        ('multipart/form-data; x="; boundary=a"; boundary=b', False),
        ("multipart/form-data; boundary=a,b", False),
    ],
)
def test_a_form_that_servers_read_differently_counts_as_every_method(content_type, is_readable):
    assert scan(content_type, b"a=b") == (set() if is_readable else {ANY_METHOD})


def is_override(name, value):
    """As the most lenient of the frameworks reads a field."""
    return re.fullmatch(r"[\[\]]*[_.]method(\[\]|\]*)", name.lstrip(" ").partition("\0")[0]) and value.upper() == "DELETE"


def mutated(rng, body, insertions):
    for _ in range(rng.randrange(4)):
        at = rng.randrange(len(body) + 1)
        body = body[:at] + rng.choice(insertions) + body[at + rng.choice([0, 0, 1]) :]
    return body


def test_no_mutation_of_a_form_hides_an_override():
    rng, overrides = random.Random(2), 0
    for _ in range(5000):
        body = mutated(rng, b"a=b&_method=DELETE&c", [b"", b"&", b";", b"+", b"[", b"]", b".", b"%", b"%00", b"%20", b"%6D", b"%45", b"="])
        pairs = [unquote_to_bytes(pair.replace(b"+", b" ")).decode("latin-1").partition("=") for pair in body.split(b"&") if b"=" in pair]
        if any(is_override(name, value) for name, _, value in pairs):
            overrides += 1
            assert may_delete(FORM, body, rng.choice([1, 5, 100])), body
    assert overrides > 1000


def test_no_mutation_of_an_upload_hides_an_override():
    rng, overrides = random.Random(3), 0
    whole = b"--XyZ\r\nContent-Disposition: form-data; name=a\r\n\r\nb\r\n" + part(b'Content-Disposition: form-data; name="_method"')
    for _ in range(1500):
        body = mutated(rng, whole, [b"", b"\r", b"\n", b"\r\n", b" ", b"\\", b'"', b";", b"--", b"--XyZ", b"--XyZ\r\n", b"\0"])
        parts = message_from_bytes(b"Content-Type: %b\r\n\r\n%b" % (MULTIPART.encode(), body)).walk()
        if any(is_override(str(one.get_param("name", "", "content-disposition")), str(one.get_payload())) for one in parts):
            overrides += 1
            assert may_delete(MULTIPART, body, rng.choice([1, 5, 1000])), body
    assert overrides > 500


@pytest.mark.parametrize(("content_type", "start"), [(FORM, b"a="), (FORM, b"&"), (MULTIPART, b"--XyZ\r\nA: b\r\n\r\n")])
def test_memory_does_not_grow_with_the_body(content_type, start):
    body = start + b" " * 2_000_000
    tracemalloc.start()
    try:
        assert scan(content_type, body) == set()
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()
