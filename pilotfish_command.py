"""The `pilotfish` command. It finds the package `agent` beside this file, even if an application has a module of that name."""

import os
import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec


def main() -> int:
    root = os.path.dirname(os.path.abspath(__file__))
    own, first = PathFinder.find_spec("agent", [root]), PathFinder.find_spec("agent", [os.getcwd(), *sys.path])
    if own is not None and own.loader is not None and first is not None and first.origin != own.origin:
        sys.modules["agent"] = package = module_from_spec(own)
        own.loader.exec_module(package)
        # Commands start further processes with `python -m agent`.
        os.environ.update(PYTHONSAFEPATH="1", PYTHONPATH=os.pathsep.join(filter(None, (root, os.environ.get("PYTHONPATH")))))
    from agent.cli.main import main as run

    return run()
