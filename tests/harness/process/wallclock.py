"""Wall clocks that jump, for single processes."""

import shutil
import struct
import subprocess
from pathlib import Path

COMPILER = shutil.which("cc") or shutil.which("gcc") or ""


class WallClocks:
    """In a folder of the test's: the library that is preloaded, and a file for each clock."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._library = folder / "wallclock.so"
        source = Path(__file__).with_name("wallclock.c")
        subprocess.run([COMPILER, "-shared", "-fPIC", "-O2", "-o", self._library, source, "-ldl"], check=True)

    def wrapper(self, name: str) -> tuple[str, ...]:
        """What the command line of a process is handed to, which then goes by the clock of that name."""
        self.jump(name, 0)
        return ("env", f"LD_PRELOAD={self._library}", f"WALLCLOCK_OFFSET={self._folder / name}")

    def jump(self, name: str, seconds: int) -> None:
        """Be so many seconds off the machine's clock from now on."""
        path = self._folder / name
        # Written in place: the process has mapped it.
        with path.open("r+b" if path.exists() else "wb", buffering=0) as file:
            file.write(struct.pack("q", seconds))
