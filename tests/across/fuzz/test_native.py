"""Compares the native module with its Python equivalents, under AddressSanitizer and UBSan."""

import shutil
import sys

import pytest

from tests.across.fuzz.native.__main__ import TARGETS, build, run_sanitized
from tests.harness.budget import examples

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.xdist_group("native"),
    pytest.mark.skipif(sys.platform != "linux" or shutil.which("gcc") is None, reason="needs Linux and GCC"),
]


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return build(tmp_path_factory.mktemp("native"))


@pytest.mark.parametrize("target", TARGETS)
def test_native_part_behaves_like_python(library, target):
    # A socket scenario takes about two seconds, most of them waiting on TCP with a small send buffer.
    seeds = examples(50 if target == "sockets" else 150)
    assert run_sanitized(library, ["--seeds", str(seeds), target]) == 0
