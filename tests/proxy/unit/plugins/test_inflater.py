"""Plugins read every kind of body that browsers read as `deflate`."""

import zlib

import pytest

from agent.proxy.plugins.inflater import Inflater


@pytest.mark.parametrize("wbits", [15, -15, 31], ids=["zlib", "raw", "gzip"])
def test_deflate_is_read_with_any_header(wbits):
    inflater, compressed = Inflater(b"deflate"), zlib.compress(b"hello" * 100, wbits=wbits)
    assert b"".join(inflater.feed(bytes([byte]), 1000) for byte in compressed) == b"hello" * 100
