"""Builds this checkout's agent twice: interpreted, and with the hot modules compiled as in the image.

Each build is a copy in a directory named after the sources' hash, so stale code is never measured and the checkout stays free of compiled
files.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPIED = ("agent", "plugins", "sdk/pilotfish", "setup.py", "pyproject.toml")
SOURCE_SUFFIXES = (".py", ".c", ".h")
RELEASE = "0.9.0"
"""The last release, beside which the benchmarks can measure this checkout."""
RELEASE_FOLDER = ".cache/release-1c2a4d6c"


def installed_release() -> Path:
    """Return the directory with the last release's sources and its virtual environment, installing it if necessary."""
    subprocess.run(["make", "--silent", f"{RELEASE_FOLDER}/.installed"], cwd=ROOT, check=True)
    return ROOT / RELEASE_FOLDER


def sources_hash(root: Path = ROOT) -> str:
    """Hash all source files that go into a build."""
    digest = hashlib.sha256(sys.version.encode())
    for name in COPIED:
        top = root / name
        sources = [path for path in top.rglob("*") if path.suffix in SOURCE_SUFFIXES] if top.is_dir() else [top]
        for path in sorted(sources):
            digest.update(str(path.relative_to(root)).encode() + b"\0" + path.read_bytes())
    return digest.hexdigest()[:16]


def build(compiled: bool, root: Path = ROOT) -> Path:
    """Return the directory in which to run ``python -m agent``. Raises RuntimeError without a C compiler or mypyc."""
    kind = "compiled" if compiled else "interpreted"
    # A per-user directory, so that other users cannot plant a build.
    top = Path(tempfile.gettempdir()) / f"pilotfish-loadtest-{os.getuid()}"
    top.mkdir(mode=0o700, exist_ok=True)
    folder = top / f"{kind}-{sources_hash(root)}"
    # Concurrent runs may need the same build; the second waits for the first.
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _fill(folder, root, compiled)
    return folder


def _fill(folder: Path, root: Path, compiled: bool) -> None:
    if not (folder / "done").exists():
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        for name in COPIED:
            source = root / name
            if source.is_dir():
                shutil.copytree(source, folder / source.name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
            elif source.exists():
                shutil.copy(source, folder / name)
        if compiled:
            # Keep only mypyc's settings: older setuptools rejects the project table, which an in-place build does not need.
            project = folder / "pyproject.toml"
            text = project.read_text(encoding="utf-8")
            project.write_text(text[text.index("[tool.mypy]") :], encoding="utf-8")
            _compile(folder)
        (folder / "done").touch()


def _compile(folder: Path) -> None:
    print("building the compiled agent (a few minutes, once for these sources)", file=sys.stderr)
    result = subprocess.run(
        [sys.executable, "setup.py", "build_ext", "--inplace"],
        cwd=folder,
        env={**os.environ, "PILOTFISH_COMPILE": "1", "PILOTFISH_OPTIMIZE": "2"},
        capture_output=True,
        text=True,
        check=False,
    )
    if result.returncode:
        raise RuntimeError(f"the compiled build failed: {result.stderr[-600:]}")
    shutil.rmtree(folder / "build", ignore_errors=True)


def version(command: list[str], cwd: Path) -> str:
    """Return the output of ``pilotfish version``, which names the build in parentheses."""
    return subprocess.run([*command, "version"], cwd=cwd, capture_output=True, text=True, check=True).stdout.strip()
