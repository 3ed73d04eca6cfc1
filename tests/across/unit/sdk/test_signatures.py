"""Mocks and frameworks evaluate the SDK's signatures. An annotation such as `list[str]` fails there beside a method named `list`."""

import importlib
import inspect
import pkgutil

import pytest

import pilotfish

MODULES = [module.name for module in pkgutil.walk_packages(pilotfish.__path__, "pilotfish.")]


def functions_of(module):
    own = [value for value in vars(module).values() if getattr(value, "__module__", None) == module.__name__]
    members = [member for value in own if inspect.isclass(value) for member in vars(value).values()]
    return filter(inspect.isfunction, own + members)


def test_every_signature_can_be_evaluated():
    functions = [function for name in MODULES for function in functions_of(importlib.import_module(name))]
    assert len(functions) > 500
    for function in functions:
        try:
            inspect.signature(function)
        except (TypeError, NameError, AttributeError) as error:
            pytest.fail(f"{function.__qualname__}: {error}")
