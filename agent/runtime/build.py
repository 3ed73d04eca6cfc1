"""Reports the running version and whether the data path is compiled or interpreted."""

import platform

from agent import __version__
from agent.runtime import timer_wheel


def build() -> str:
    """Return ``compiled`` if mypyc built the hot modules, otherwise ``interpreted``."""
    return "interpreted" if timer_wheel.__file__.endswith(".py") else "compiled"


def describe() -> str:
    """Return a one-line summary of the version, build and Python version."""
    return f"pilotfish {__version__} ({build()}, Python {platform.python_version()})"
