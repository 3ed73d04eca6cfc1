"""Wall clocks that jump, for single processes."""

import shutil
import struct
import subprocess
from pathlib import Path

COMPILER = shutil.which("cc") or shutil.which("gcc") or ""


class WallClocks:
    """Keeps the preloaded library and one file per clock in a test directory."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._library = folder / "wallclock.so"
        source = Path(__file__).with_name("wallclock.c")
        subprocess.run([COMPILER, "-shared", "-fPIC", "-O2", "-o", self._library, source, "-ldl"], check=True)

    def wrapper(self, name: str) -> tuple[str, ...]:
        """A command-line prefix that makes a process use the named clock."""
        self.jump(name, 0)
        return ("env", f"LD_PRELOAD={self._library}", f"WALLCLOCK_OFFSET={self._folder / name}")

    def jump(self, name: str, seconds: int) -> None:
        """Set the clock's offset from the system clock, in seconds."""
        path = self._folder / name
        # Written in place: the process has mapped it.
        with path.open("r+b" if path.exists() else "wb", buffering=0) as file:
            file.write(struct.pack("q", seconds))
