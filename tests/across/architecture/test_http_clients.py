"""Every aiohttp client session in the agent comes from one factory."""

import ast

import pytest

from tests.harness.programs import ROOT

CONSTRUCTORS = {"ClientSession", "request"}


def creates_session(source):
    nodes = list(ast.walk(ast.parse(source)))
    names = {f"{module}.{name}" for module in ("aiohttp", "aiohttp.client") for name in CONSTRUCTORS}
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and node.module in ("aiohttp", "aiohttp.client"):
            names |= {alias.asname or alias.name for alias in node.names if alias.name in CONSTRUCTORS}
    return any(isinstance(node, ast.Call) and ast.unparse(node.func) in names for node in nodes)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("aiohttp.ClientSession()", True),
        ("aiohttp.request('GET', url)", True),
        ("from aiohttp import ClientSession as Session; Session()", True),
        ("from aiohttp import ClientSession; session: ClientSession", False),
    ],
)
def test_constructions_are_recognized(source, expected):
    assert creates_session(source) == expected


def test_only_the_factory_creates_sessions():
    sources = {path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8") for path in (ROOT / "agent").rglob("*.py")}
    assert [name for name, source in sources.items() if "aiohttp" in source and creates_session(source)] == ["agent/runtime/http_client.py"]
