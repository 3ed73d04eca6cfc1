"""Reads the Python SDK as syntax trees. Importing it would fail whenever its generated modules are stale."""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Symbol:
    """A name in the module that defines it. `node` is None outside the SDK, and `name` is empty for `import module`."""

    module: str
    name: str
    node: ast.stmt | None = None


class Package:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.tree = cache(self._parse)

    def _parse(self, module: str) -> ast.Module | None:
        package, _, name = module.partition(".")
        path = self.directory / f"{name}.py"
        return ast.parse(path.read_text(encoding="utf-8")) if package == self.directory.name and path.is_file() else None

    def resolve(self, module: str, name: str) -> Symbol | None:
        """Follow imports to the definition of a module's global. None for a builtin."""
        tree = self.tree(module)
        if tree is None:
            return Symbol(module, name)
        for top in tree.body:
            for node in top.body if isinstance(top, ast.If) else [top]:
                match node:
                    case ast.ImportFrom(str(origin), aliases):
                        for alias in aliases:
                            if (alias.asname or alias.name) == name:
                                return self.resolve(origin, alias.name)
                    case ast.Import(aliases) if any(alias.name == name for alias in aliases):
                        return Symbol(name, "")
                    case ast.ClassDef(found) | ast.FunctionDef(found) | ast.Assign([ast.Name(found)]) | ast.AnnAssign(ast.Name(found)):
                        if found == name:
                            return Symbol(module, name, node)
        return None

    def imported_with(self, module: str) -> set[str]:
        """The modules that importing this one loads. The others may need an optional dependency."""
        loaded, pending = set(), [module]
        while pending:
            if (name := pending.pop()) not in loaded:
                loaded.add(name)
                tree = self.tree(name)
                pending += [node.module for node in (tree.body if tree else ()) if isinstance(node, ast.ImportFrom) and node.module]
        return loaded


def functions(cls: ast.ClassDef) -> list[Function]:
    return [node for node in cls.body if isinstance(node, Function)]


def parameters(function: Function) -> list[ast.arg]:
    return [node for node in ast.walk(function.args) if isinstance(node, ast.arg)]


def attributes(cls: ast.ClassDef) -> Iterator[tuple[str, ast.expr | None]]:
    """The attributes that `__init__` sets, each with its type if an annotation, a parameter or a constructor call shows it."""
    for init in (function for function in functions(cls) if function.name == "__init__"):
        types = {parameter.arg: parameter.annotation for parameter in parameters(init)}
        for node in init.body:
            match node:
                case ast.AnnAssign(ast.Attribute(ast.Name("self"), name), annotation):
                    yield name, annotation
                case ast.Assign([ast.Attribute(ast.Name("self"), name)], ast.Name(parameter)):
                    yield name, types.get(parameter)
                case ast.Assign([ast.Attribute(ast.Name("self"), name)], ast.Call(ast.Name(called) as kind)) if called[0].isupper():
                    yield name, kind
                case ast.Assign([ast.Attribute(ast.Name("self"), name)]):
                    yield name, None


def unquoted(annotation: ast.expr) -> ast.expr:
    """A copy of an annotation, with its forward references parsed."""

    class Unquote(ast.NodeTransformer):
        def visit_Subscript(self, node: ast.Subscript) -> ast.AST:
            return node if ast.unparse(node.value) == "Literal" else self.generic_visit(node)

        def visit_Constant(self, node: ast.Constant) -> ast.AST:
            return unquoted(expression(node.value)) if isinstance(node.value, str) else node

    copy: ast.expr = Unquote().visit(expression(ast.unparse(annotation)))
    return copy


def expression(text: str) -> ast.expr:
    return ast.parse(text, mode="eval").body
