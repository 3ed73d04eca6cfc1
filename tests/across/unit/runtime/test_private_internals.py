"""Code that relies on the internals of CPython or a library checks them first, and the agent works without it."""

import ssl
from types import SimpleNamespace

import pytest

from agent.proxy.http2 import engine, whitespace
from agent.runtime.deferred_roots import deferred_roots
from agent.runtime.tls import native_records

REQUEST = [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"web"), (b":path", b"/")]


class UnknownLayout:
    def __init__(self, connection, context):
        raise OSError("unknown layout")


class WithoutEffect:
    error = None

    def __init__(self, connection, context):
        pass

    def decrypt(self, data, splits):
        return []


@pytest.mark.parametrize("records", [UnknownLayout, WithoutEffect])
def test_native_tls_that_fails_its_self_test_is_not_used(records):
    assert native_records.records_class(SimpleNamespace(link_openssl=lambda *_: None, TlsRecords=records)) is None


def received_requests(*values):
    client, server = (engine.PortableEngine(is_server, 10, 65_536, 100, 100) for is_server in (False, True))
    for value in values:
        client.send_request([*REQUEST, (b"text", value)], True)
    server.receive(client.data_to_send(None))
    return [payload[-1][1] for kind, _, payload, _ in server.events() if kind == engine.HEADERS]


def test_the_whitespace_patch_passes_its_self_test():
    assert received_requests(b"a ", b"b") == [b"a ", b"b"]


def test_with_an_unknown_ngh2_only_the_stream_with_outer_whitespace_fails(monkeypatch):
    monkeypatch.setattr(whitespace, "_flags_offset", lambda: 0)
    assert not engine.whitespace_patch_works()
    assert received_requests(b"a ", b"b") == [b"b"]


def test_another_patch_of_the_ssl_module_is_left_alone(monkeypatch):
    loaded = []
    monkeypatch.setattr(ssl.SSLContext, "set_default_verify_paths", lambda context: loaded.append(context))
    with deferred_roots():
        inside = ssl.create_default_context()
    after = ssl.create_default_context()
    assert loaded == [inside, after]


def test_cas_load_at_once_if_a_connection_could_bypass_the_patch(monkeypatch):
    monkeypatch.setattr(ssl.SSLContext, "wrap_quic", lambda context: None, raising=False)
    with deferred_roots():
        context = ssl.create_default_context()
    assert "wrap_bio" not in vars(context)
