"""No import cycle spans more than two modules, counting TYPE_CHECKING and local imports."""

import ast
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def import_graph(root, package):
    """Map each module of the package to the modules of the package that it imports."""
    paths = {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path for path in (root / package).rglob("*.py")
    }
    graph = {}
    for module, path in paths.items():
        imported = set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                parents = path.relative_to(root).parts[: -node.level] if node.level else ()
                source = ".".join(filter(None, [*parents, node.module]))
                for alias in node.names:
                    submodule = f"{source}.{alias.name}"
                    imported.add(submodule if submodule in paths else source)
        graph[module] = imported & paths.keys()
    return graph


def large_cycles(graph):
    """Return every group of three or more modules that can all reach each other."""
    reachable = {}
    for module in graph:
        seen, frontier = set(), graph[module]
        while frontier:
            seen |= frontier
            frontier = set().union(*(graph[other] for other in frontier)) - seen
        reachable[module] = seen
    groups = {tuple(sorted(other for other in seen if module in reachable[other])) for module, seen in reachable.items()}
    return sorted(group for group in groups if len(group) > 2)


def test_no_cycle_spans_more_than_two_modules():
    assert large_cycles(import_graph(ROOT, "agent")) == []


def test_deferred_and_relative_imports_count(tmp_path):
    (tmp_path / "p").mkdir()
    (tmp_path / "p/a.py").write_text("from . import b")
    (tmp_path / "p/b.py").write_text("if TYPE_CHECKING:\n    from p.c import C")
    (tmp_path / "p/c.py").write_text("def f():\n    import p.a")
    assert large_cycles(import_graph(tmp_path, "p")) == [("p.a", "p.b", "p.c")]
