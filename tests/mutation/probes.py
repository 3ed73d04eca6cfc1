"""Finds the tests that reach each mutant, so that a mutant does not wait for tests that cannot catch it.

A probe is a statement that creates a file. Unlike a coverage tool's data, the file survives an agent that a test kills.
This module is also the pytest plugin that collects those files after each test.
"""

import ast
import json
from pathlib import Path
from typing import Any, NamedTuple

HITS = Path("probe-hits")
REPORT = Path("probe-report.jsonl")


class Phase(NamedTuple):
    """The set-up, call or teardown of a test."""

    test: str
    when: str
    seconds: float
    mutants: list[int]


def _function_statements(tree: ast.Module) -> list[ast.stmt]:
    functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    bodies = [statement for function in functions for statement in function.body]
    return [node for statement in bodies for node in ast.walk(statement) if isinstance(node, ast.stmt)]


def _innermost(statements: list[ast.stmt], line: int) -> ast.stmt | None:
    around = [statement for statement in statements if statement.lineno <= line <= statement.end_lineno]
    return max(around, key=lambda statement: statement.lineno, default=None)


def _affected(tree: ast.Module, line: int) -> set[ast.stmt]:
    """The statement on this line, or the uses of the constant that it defines. Empty if it has an effect outside functions."""
    lines = [line]
    match _innermost(tree.body, line):
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            uses = [node for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
            lines = [use.lineno for use in uses if use.id == name]
    statements = _function_statements(tree)
    found = {_innermost(statements, one) for one in lines}
    return set() if None in found else found


class _Inserter(ast.NodeTransformer):
    def __init__(self, affected: dict[int, set[ast.stmt]]) -> None:
        self._affected = affected

    def visit(self, node: ast.AST) -> Any:
        self.generic_visit(node)
        files = [str(HITS.absolute() / str(mutant)) for mutant, statements in self._affected.items() if node in statements]
        probes = [ast.parse(f"open({file!r}, 'ab', 0).close()").body[0] for file in files]
        return [*probes, node] if probes else node


def with_probes(source: str, lines: dict[int, int]) -> tuple[str, set[int]]:
    """Takes each mutant's line by its number. Returns the new source, and the mutants that have a probe."""
    tree = ast.parse(source)
    affected = {mutant: _affected(tree, line) for mutant, line in lines.items()}
    return ast.unparse(_Inserter(affected).visit(tree)), {mutant for mutant, statements in affected.items() if statements}


def module_of(test: str) -> str:
    return test.partition("::")[0]


def reaching(mutant: int, phases: list[Phase]) -> list[Phase]:
    """All phases of the tests that reach the mutant. What a fixture reaches may affect its whole module."""
    hits = [phase for phase in phases if mutant in phase.mutants]
    tests = {phase.test for phase in hits}
    modules = {module_of(phase.test) for phase in hits if phase.when == "setup"}
    return [phase for phase in phases if phase.test in tests or module_of(phase.test) in modules]


def pytest_runtest_logreport(report: Any) -> None:
    files = list(HITS.iterdir())
    for file in files:
        file.unlink()
    function = report.nodeid.partition("[")[0]  # a parameter's ID may differ between runs
    phase = Phase(function, report.when, report.duration, [int(file.name) for file in files])
    with REPORT.open("a") as lines:
        print(json.dumps(phase), file=lines)
