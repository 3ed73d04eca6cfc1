"""Finds the files that a check depends on, and hashes them."""

import ast
import hashlib
import platform
import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

PAGE = re.compile(r"(docs/.*|[^/]*)\.md|docs/.*\.(png|svg)")
TEST_MODULE = re.compile(r"tests/.*/test_\w+\.py")
READS_ANY_PAGE = re.compile(r"""[*}"']\.md\b|mkdocs""")
"""A pattern or a computed name, where other tests spell the page's name out."""
SEPARATE_FOLDERS = ("loadtest/", "tests/containers/", "tests/kubernetes/")
"""The files of these folders count only for the modules that are in the folder or mention its name."""


class Checkout:
    """The working tree at one moment, with uncommitted changes and without ignored files."""

    def __init__(self, root: Path) -> None:
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output(command, cwd=root, text=True).split("\0")
        self._contents = {name: (root / name).read_bytes() for name in names if (root / name).is_file()}
        self._hashes = {name: hashlib.sha256(content).hexdigest() for name, content in self._contents.items()}
        self._imports: dict[str, set[str]] = {}
        self.files = set(self._contents)
        self.modules = set(filter(TEST_MODULE.fullmatch, self.files))
        self._pages = set(filter(PAGE.fullmatch, self.files))
        support = self.files - self._pages - self.modules
        self._separate = {name for name in support if name.startswith(SEPARATE_FOLDERS)}
        self._shared = self._with_imports(support - self._separate)

    def digest(self, files: Iterable[str]) -> str:
        lines = [platform.python_version(), platform.machine()]
        lines += [f"{name} {self._hashes[name]}" for name in sorted(files)]
        return hashlib.sha256("\n".join(lines).encode()).hexdigest()

    def inputs_of(self, module: str) -> set[str]:
        """Return every file, except the test modules, pages and separate folders that this module does not use."""
        if module.startswith("tests/architecture/"):
            return self.files
        sources = self._with_imports({module})
        text = "".join(self._contents[name].decode() for name in sources)
        reads_any = READS_ANY_PAGE.search(text)
        pages = {page for page in self._pages if reads_any or Path(page).name in text}
        used = tuple(folder for folder in SEPARATE_FOLDERS if Path(folder).name in module + text)
        separate = {name for name in self._separate if name.startswith(used)}
        return self._shared | sources | pages | separate

    def _with_imports(self, files: set[str]) -> set[str]:
        """Adds the files under tests/ that these import, directly or not."""
        found = set(files)
        pending = [name for name in files if name.startswith("tests/") and name.endswith(".py")]
        for name in pending:
            if name not in self._imports:
                paths = {module.replace(".", "/") + ".py" for module in _imported(self._contents[name]) if module.startswith("tests.")}
                self._imports[name] = paths & self.files
            pending += self._imports[name] - found
            found |= self._imports[name]
        return found


def _imported(source: bytes) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield node.module or ""
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
