"""Repository-wide checks: imports, links and generated pages."""

import ast
import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import yaml

ROOT = Path(__file__).resolve().parents[3]
PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")])


def tracked() -> list[Path]:
    listed = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=False)
    if listed.returncode:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listed.stdout.splitlines() if (ROOT / name).is_file()]


@pytest.mark.parametrize("page", PAGES, ids=lambda path: str(path.relative_to(ROOT)))
def test_links_resolve(page: Path) -> None:
    for target in re.findall(r"\]\(([^)#\s]+)(?:#[^)]*)?\)", page.read_text(encoding="utf-8")):
        if "://" not in target:
            assert (page.parent / target).exists(), target


@pytest.mark.parametrize(
    ("words", "page"),
    [
        (("config", "reference"), "docs/reference/configuration.md"),
        (("config", "plugins"), "docs/reference/plugins-configuration.md"),
        (("config", "metrics"), "docs/reference/metrics.md"),
        (("config", "endpoints"), "docs/reference/coordinator-api.md"),
        (("monitoring", "runbook"), "docs/operations/alerts.md"),
        (("config", "schema"), "config/pilotfish.schema.json"),
    ],
)
def test_generated_pages_are_up_to_date(words: tuple[str, ...], page: str) -> None:
    made = subprocess.run([sys.executable, "-m", "agent", *words], cwd=ROOT, capture_output=True, text=True, check=True)
    assert made.stdout == (ROOT / page).read_text(encoding="utf-8"), "run `make docs`"


def test_runbook_lists_every_alert() -> None:
    groups = yaml.safe_load((ROOT / "charts/pilotfish/files/rules/pilotfish.yaml").read_text(encoding="utf-8"))["groups"]
    alerts = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    page = (ROOT / "docs/operations/alerts.md").read_text(encoding="utf-8")
    assert re.findall(r"^### (\w+)\n\n\*\*", page, re.MULTILINE) == [alert["alert"] for alert in alerts]
    assert "{{" not in page


def test_imports_point_down() -> None:
    command, environ = [Path(sys.executable).with_name("lint-imports")], {**os.environ, "PYTHONPATH": "sdk"}  # the sources, not the install
    checked = subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout


def compiled() -> list[Path]:
    """The modules that `setup.py` compiles with mypyc."""
    tree = ast.parse((ROOT / "setup.py").read_text(encoding="utf-8"))
    tuples = [ast.unparse(node.value) for node in tree.body if isinstance(node, ast.Assign) and isinstance(node.value, ast.Tuple)]
    lists: list[tuple[str, ...]] = [eval(source) for source in tuples if "agent/" in source]
    found = {pattern: list(ROOT.glob(pattern)) for patterns in lists for pattern in patterns}
    assert all(found.values()), [pattern for pattern, paths in found.items() if not paths]
    return [path for paths in found.values() for path in paths]


def test_interpreted_classes_inherit_from_no_closed_compiled_class() -> None:
    """Such a class works in every interpreted test, and raises TypeError in the compiled build."""
    hot = {path for path in compiled() if path.name not in ("config.py", "decision.py", "messages.py", "whitespace.py", "__init__.py")}
    closed = set()
    for path in hot:
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
        for node in ast.parse(path.read_text(encoding="utf-8")).body:
            if isinstance(node, ast.ClassDef) and not re.search("allow_interpreted_subclasses|Protocol", _heading(node)):
                closed.add((module, node.name))
    subclasses = []
    for path in set((ROOT / "agent").rglob("*.py")) - hot:
        statements = ast.parse(path.read_text(encoding="utf-8")).body
        imports = [node for node in statements if isinstance(node, ast.ImportFrom)]
        imported = {alias.asname or alias.name for node in imports for alias in node.names if (node.module, alias.name) in closed}
        classes = [node for node in statements if isinstance(node, ast.ClassDef)]
        subclasses += [f"{path.name}: {node.name}" for node in classes if imported.intersection(map(ast.unparse, node.bases))]
    assert subclasses == []


def _heading(node: ast.ClassDef) -> str:
    return " ".join(map(ast.unparse, [*node.decorator_list, *node.bases]))


def test_compiled_modules_import_only_build_dependencies() -> None:
    """An untyped import aborts compilation, and the installation silently falls back to interpreted code."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    untyped = {name for one in project["tool"]["mypy"]["overrides"] if one.get("ignore_missing_imports") for name in one["module"]}
    built_with = {"msgspec", "mypy_extensions"}  # the latter comes with mypy
    hot = compiled()
    seen: set[Path] = set()
    while hot:
        path = hot.pop()
        if path in seen:
            continue
        seen.add(path)
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            names = [node.module or ""] if isinstance(node, ast.ImportFrom) else []
            names += [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
            for name in names:
                top = name.partition(".")[0]
                if top == "agent":
                    module = ROOT / (name.replace(".", "/") + ".py")
                    hot.extend([module] if module.is_file() else [])
                else:
                    assert top in sys.stdlib_module_names or top in built_with or top in untyped, f"{path}: {name}"


def test_no_todos_or_machine_specific_text() -> None:
    unfinished = re.compile(r"\b(TO" + r"DO|FIX" + r"ME|XX" + r"X)\b")
    machine = re.compile(r"/(?:work|root|home/(?!kubernetes/)\w+)/")  # GKE keeps its CNI programs in /home/kubernetes
    for path in tracked():
        if path.suffix in {".py", ".md", ".yaml", ".toml", ".json"} and "corpus" not in path.parts:
            text = path.read_text(encoding="utf-8")
            assert not unfinished.search(text), path
            assert not machine.search(text), path


def test_the_readme_names_commands_that_exist() -> None:
    from agent.cli.main import COMMANDS

    text = (ROOT / "README.md").read_text(encoding="utf-8")
    for command in re.findall(r"^pilotfish ([a-z-]+)", text, re.MULTILINE):
        assert command in COMMANDS or command == "version"
    makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
    for target in re.findall(r"^make ([a-z]+)", text, re.MULTILINE):
        assert re.search(rf"^{target}:", makefile, re.MULTILINE)


def test_the_diagram_lists_every_package():
    packages = {path.parent.name for path in ROOT.glob("agent/*/__init__.py")}
    diagram = (ROOT / "docs/architecture.md").read_text().split("```text")[1].split("```")[0]
    assert {name for line in diagram.splitlines() for name in re.findall(r"(?<![.\w])\w+", re.split(" {4}", line)[0])} == packages


def test_every_source_folder_is_a_regular_package():
    """import-linter skips folders without `__init__.py`."""
    assert not {path.parent for path in ROOT.glob("agent/**/*.py") if not path.with_name("__init__.py").exists()}
