"""Print the public names of whichever build this interpreter imports, as JSON: {owner: [member, ...]}.

This file runs as a script under both the release and the working tree, so it uses public entry points only.
"""

import argparse
import contextlib
import enum
import importlib
import inspect
import io
import json
import re
import sys
import typing
from annotationlib import Format, ForwardRef
from collections import defaultdict
from unittest import mock

from agent.cli.main import main

OUR_PACKAGES = ("agent.", "pilotfish.", "plugins.")
PROTOCOL_METHODS = {"__enter__", "__aenter__", "__iter__", "__aiter__"}


def cli_output(*arguments):
    with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.suppress(SystemExit):
        main(list(arguments))
    return output.getvalue()


def commands():
    pending = []
    for command in re.findall(r"^  +([a-z][a-z-]+) ", cli_output("--help"), re.MULTILINE):
        yield "cli", command
        with mock.patch.object(argparse.ArgumentParser, "print_help", autospec=True) as print_help:
            cli_output(command, "--help")
        pending += [(f"cli {command}", call.args[0]) for call in print_help.call_args_list]
    for owner, parser in pending:
        for action in parser._actions:
            for flag in action.option_strings or [""]:
                if flag not in ("", "-h", "--help"):
                    yield owner, flag
                yield from ((owner, f"{flag}={choice}".lstrip("=")) for choice in action.choices or ())
            if isinstance(action, argparse._SubParsersAction):
                pending += [(f"{owner} {name}", child) for name, child in action.choices.items()]


def config_keys():
    schema = json.loads(cli_output("config", "schema"))
    pending = [("config $", schema, ())]
    for owner, node, parents in pending:
        if "$ref" in node and node["$ref"] not in parents:
            pending.append((owner, schema["$defs"][node["$ref"].rpartition("/")[2]], (*parents, node["$ref"])))
        yield from ((owner, f"={choice}") for choice in node.get("enum", ()))
        for key, child in node.get("properties", {}).items():
            yield owner, key
            pending.append((f"{owner}.{key}", child, parents))
        nested = [node.get("items"), node.get("additionalProperties"), *node.get("anyOf", ()), *node.get("oneOf", ())]
        pending += [(owner, child, parents) for child in nested if isinstance(child, dict)]


def metrics():
    for names, labels in re.findall(r"^\| (`[^|]*)\|[^|]*\|([^|]*)\|", cli_output("config", "metrics"), re.MULTILINE):
        for name in re.findall(r"`(\w+)`", names):
            yield from ((f"metric {name}", label) for label in ["__name__", *re.findall(r"`(\w+)`", labels)])


def parameters(owner, function):
    """Each parameter as `name`, plus `name@position` if it is positional and `name!` if it is required."""
    if isinstance(function, enum.EnumType):  # its signature is Python's, and differs between versions
        return
    try:
        signature = inspect.signature(function, annotation_format=Format.STRING)
    except TypeError, ValueError:
        return
    for position, (name, parameter) in enumerate(signature.parameters.items()):
        if name != "self" and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{owner}()", name
            if parameter.kind != parameter.KEYWORD_ONLY:
                yield f"{owner}()", f"{name}@{position}"
            if parameter.default is parameter.empty:
                yield f"{owner}()", f"{name}!"


def instance_attributes(cls):
    return vars(cls()) if cls.__name__.endswith("Sidecar") else {}  # the constructor does not connect


def member_names(cls):
    bases = [base for base in cls.__mro__ if base.__module__.startswith(OUR_PACKAGES)]
    names = {name for base in bases for name in (*vars(base), *inspect.get_annotations(base))} | instance_attributes(cls).keys()
    return sorted(name for name in names if not name.startswith("_") or name in PROTOCOL_METHODS)


def our_class_in(hint):
    """The first of our classes that a type names, such as `Item` in `list[Item] | None`."""
    cls = typing.get_origin(hint) or hint
    if inspect.isclass(cls) and cls.__module__.startswith(OUR_PACKAGES):
        return cls
    return next(filter(None, map(our_class_in, typing.get_args(hint))), None)


def return_type(cls, function):
    """Evaluated outside the class, where a method named `list` would hide the type."""
    text = inspect.get_annotations(function, format=Format.STRING).get("return", "None")
    function = inspect.unwrap(function)
    type_params = (*cls.__type_params__, *getattr(function, "__type_params__", ()))
    return typing.evaluate_forward_ref(ForwardRef(text), globals=getattr(function, "__globals__", {}), type_params=type_params)


def result_class(cls, name):
    """The class of ours that a user gets from this attribute or method, or None."""
    if name in instance_attributes(cls):
        return our_class_in(type(instance_attributes(cls)[name]))
    member = getattr(cls, name, None)
    function = getattr(member, "fget", None) or getattr(member, "func", member)
    with contextlib.suppress(NameError):  # a type that is imported only for type checkers
        if inspect.isroutine(function):
            return our_class_in(return_type(cls, function))
        return our_class_in(typing.get_type_hints(cls).get(name))
    return None


def python_names(exports, recorded_owners):
    """A class that no module exports is named by the path that leads a user to it, so it may be moved or renamed.

    Each class is listed under its first path, and under any that the release's record has.
    """
    pending = []
    for module_name, names in sorted(exports.items()):
        module = importlib.import_module(module_name)
        for name in sorted(name for name in set(names) if hasattr(module, name)):
            yield f"module {module_name}", name
            value, owner = getattr(module, name), f"python {module_name}.{name}"
            if inspect.isclass(value) or inspect.isfunction(value):
                yield from parameters(owner, value)
            if inspect.isclass(value):
                pending.append((owner, value))
    seen = {cls for _, cls in pending}
    for owner, cls in pending:
        for name in member_names(cls):
            yield owner, name
            path, member = f"{owner}.{name}", getattr(cls, name, None)
            if inspect.isfunction(member) or inspect.ismethod(member):
                yield from parameters(path, member)
            result = result_class(cls, name)
            if result is not None and (result not in seen or path in recorded_owners):
                seen.add(result)
                pending.append((path, result))


if __name__ == "__main__":
    sys.path += sys.argv[1:]  # the frameworks that the adapters import, which a release does not install
    found = defaultdict(list)
    for owner, member in (*commands(), *config_keys(), *metrics(), *python_names(*json.load(sys.stdin))):
        found[owner].append(member)
    json.dump(found, sys.stdout)
