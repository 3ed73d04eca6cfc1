"""Reports the running version and whether the data path is compiled or interpreted."""

import platform

from agent import __version__
from agent.runtime import timer_wheel


def build() -> str:
    """``compiled`` where mypyc built the hot modules at installation, ``interpreted`` otherwise."""
    return "interpreted" if timer_wheel.__file__.endswith(".py") else "compiled"


def describe() -> str:
    """One line for people: version, build, Python."""
    return f"pilotfish {__version__} ({build()}, Python {platform.python_version()})"
