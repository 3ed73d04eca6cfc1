"""The SDK's import path in 0.1. New code imports `pilotfish`.

Each submodule is the same object as its `pilotfish` counterpart. The `.pyi` files declare these aliases to type checkers.
Importing this package also restores the classes' 0.1 qualified names, which appear in pickles, tracebacks and introspection.
"""

import importlib
import sys

from pilotfish import *  # noqa: F403
from pilotfish import __all__ as __all__

_RENAMED = {"seats": "locks", "local": "admin", "seen": "versions", "claims": "ownership"}
_UNCHANGED = (
    "address",
    "aio",
    "codecs",
    "counters",
    "errors",
    "kv",
    "leases",
    "objects",
    "portal",
    "session",
    "sync",
    "sync_kv",
    "sync_objects",
    "transport",
    "types",
    "watch",
)

for _name in (*_RENAMED, *_UNCHANGED):
    _alias = f"{__name__}.{_name}"
    _module = globals()[_name] = sys.modules[_alias] = importlib.import_module(f"pilotfish.{_RENAMED.get(_name, _name)}")
    for _value in vars(_module).values():
        if isinstance(_value, type) and _value.__module__ == _module.__name__:
            _value.__module__ = _alias
