"""Collect a build's public names, and compare them with those that the last release's manual shows.

After a release, `COMPAT_RELEASE=<directory> python -m tests.across.compat.interface` replaces the record.
"""

import ast
import json
import re
import subprocess
import sysconfig
import tempfile
from collections import defaultdict
from functools import cache, reduce
from pathlib import Path
from urllib.request import urlopen

import yaml

from tests.across.compat.builds import KEY, Agent, group_configs, last_release
from tests.harness.agent import ROOT
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

RECORD = Path(__file__).with_name("interface.txt")
UPGRADE_PAGE = ROOT / "docs/operations/upgrading.md"
PUBLIC_MODULES = (
    "sdk/pilotfish/__init__.py",
    "sdk/pilotfish/adapters/langgraph.py",
    "sdk/pilotfish/adapters/openai_agents.py",
    "sdk/pilotfish/distributed/__init__.py",
    "agent/hooks/*.py",
    "agent/cache/redis/cluster/*.py",
    "agent/core/rediscluster/*.py",  # its place in 0.9.0
    "agent/*/redis/manager/*.py",
)
"""The modules that the manual imports or names."""
REDIS_EXAMPLE = "agent/*/redis/manager/__init__.py"
"""The manual teaches the Redis manager's modules only through this docstring."""
MANUAL = ("README.md", "docs/**/*.md", "charts/pilotfish/README.md", "sdk/README.md", "sdk/typescript/README.md", REDIS_EXAMPLE)
PROTOCOL_WORDS = {"", "__name__", "__enter__", "__aenter__", "__iter__", "__aiter__", "get", "head", "put", "post", "patch", "delete"}
"""Programs use these without a manual spelling them out."""
WORD = re.compile(r"[A-Za-z0-9_]+(?:-[A-Za-z0-9_]+)*")


def declared_exports(root):
    """The public names that each documented module defines or lists in `__all__`."""
    exports = {}
    for path in (path for pattern in PUBLIC_MODULES for path in root.glob(pattern)):
        names = []
        for node in ast.parse(path.read_text()).body:
            match node:
                case ast.Assign(targets=[ast.Name("__all__")]):
                    names += ast.literal_eval(node.value)
                case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                    names.append(name)
                case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(ast.Name(name)) if len(name) > 1:
                    names.append(name)
        module = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__").removeprefix("sdk.")
        if "redis" in module:
            names = set(names) & set(WORD.findall(next(root.glob(REDIS_EXAMPLE)).read_text()))
        exports[module] = [name for name in names if not name.startswith("_")]
    return exports


def chart_values(values, owner="chart $"):
    for key, value in values.items():
        yield owner, key
        if isinstance(value, dict):
            yield from chart_values(value, f"{owner}.{key}")


def compose_volumes(build):
    """A volume that is renamed, or mounted elsewhere, leaves a user's data behind. So does a new project or service name."""
    file = build.directory / "docker/compose.yaml"
    compose = yaml.safe_load(file.read_text())
    project = f"compose {compose['name']}"
    yield from ((project, volume) for volume in compose.get("volumes", ()))
    for name, service in compose["services"].items():
        for mount in service.get("volumes", ()):
            if not mount.startswith("."):  # not a file of the checkout
                yield f"{project} {name}", mount


@cache
def typescript_names(build):
    sdk = build.directory / "sdk/typescript"
    script = Path(__file__).with_name("typescript_names.mjs")
    return json.loads(subprocess.check_output(["node", script, ROOT / "sdk/typescript", sdk]))


def json_fields(node, document, path="", parents=()):
    """The dotted paths of the fields in a part of an OpenAPI document, to a depth of three."""
    if not isinstance(node, dict) or path.count(".") >= 3:
        return
    reference = node.get("$ref")
    if reference and reference not in parents:
        target = reduce(dict.get, reference.split("/")[1:], document)
        yield from json_fields(target, document, path, (*parents, reference))
    for name, child in node.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from json_fields(child, document, f"{path}.{name}", parents)
    alternatives = [child for keyword in ("anyOf", "oneOf", "allOf") for child in node.get(keyword, ())]
    bodies = [media.get("schema") for media in node.get("content", {}).values()]
    for child in (node.get("items"), node.get("additionalProperties"), *alternatives, *bodies):
        yield from json_fields(child, document, path, parents)


def body_fields(operation, document):
    yield from (f"<{field}" for field in json_fields(operation.get("requestBody"), document))
    for status, response in operation.get("responses", {}).items():
        if status.startswith("2"):
            yield from (f">{field}" for field in json_fields(response, document))


def openapi(address):
    return wait_until(lambda: json.load(urlopen(f"http://{address}/v1/openapi.json", timeout=60)), "the OpenAPI document")


def routes(build):
    with tempfile.TemporaryDirectory() as directory:
        (config,) = group_configs(Path(directory), 1)
        host = loopback_address()
        config["coordinator"] = {"listen": f"{host}:15040", "agents": {"bind": f"{host}:15041", "security": {"keys": [KEY]}}}
        config |= {"documents": {"data": f"{directory}/documents"}, "rooms": {}}
        with Agent(build, config, "coordinator") as agent:
            documents = {"admin": agent.get("/openapi.json"), "api": openapi(agent.api), "coordinator": openapi(f"{host}:15040")}
            agent.kill()
    for server, document in documents.items():
        for path, operations in document["paths"].items():
            owner = f"route {server} {re.sub(r'{.*?}', '{}', path)}"
            for method in operations.keys() & {"get", "head", "put", "post", "patch", "delete"}:
                yield owner, method
                yield from ((f"{owner} {method}", field) for field in body_fields(operations[method], document))
                for parameter in operations[method].get("parameters", ()):
                    if parameter.get("in") != "path":
                        yield owner, f"{method}?{parameter.get('name') or parameter['$ref']}"


def collect(build, exports, recorded_owners=(), typescript=True):
    """`typescript` needs Node and the compiler."""
    script = Path(__file__).with_name("introspect.py")
    names = json.loads(build.run(script, sysconfig.get_path("purelib"), stdin=json.dumps([exports, list(recorded_owners)])))
    found = defaultdict(set, {owner: set(members) for owner, members in names.items()})
    values = yaml.safe_load((build.directory / "charts/pilotfish/values.yaml").read_text())
    for owner, member in (*chart_values(values), *compose_volumes(build), *routes(build), *(typescript_names(build) if typescript else ())):
        found[owner].add(member)
    return dict(found)


def load_record():
    lines = RECORD.read_text().splitlines()
    return {owner: set(members) for owner, *members in (line.split("\t") for line in lines)}


def after_moves(record):
    """The record, with each module that the upgrade page lists as moved at its new place."""
    for old, new in re.findall(r"(?m)^\| `(agent\.[\w.]+)` \| `(agent\.[\w.]+)` \|$", UPGRADE_PAGE.read_text()):
        record = {owner.replace(f" {old}.", f" {new}."): names for owner, names in record.items()}
    return record


def recorded_exports(record):
    """The names to look up in each module, for `collect`. They include the classes of which the manual shows only a method."""
    exports = {owner.removeprefix("module "): set(names) for owner, names in record.items() if owner.startswith("module ")}
    for module, names in exports.items():
        prefix = f"python {module}."
        names.update(owner.removeprefix(prefix).partition(".")[0] for owner in record if owner.startswith(prefix))
    return {module: sorted(names) for module, names in exports.items()}


def last_word(name):
    """The word by which a manual mentions a member: `ttl` for `<.lease.ttl`, `get?ttl` or `ttl@2`. Empty for a mere position."""
    words = WORD.findall(re.sub(r"@\d+", "", name))
    return words[-1] if words else ""


def shown_in_manual(release, interface):
    """Keep the names that the release's manual mentions. Required parameters stay, since a new one breaks every caller."""
    pages = [page for pattern in MANUAL for page in release.directory.glob(pattern)]
    words = {word for page in pages for word in WORD.findall(page.read_text())} | PROTOCOL_WORDS

    def is_shown(owner, name):
        if owner.startswith(("python ", "typescript ")) and last_word(owner) not in words:
            return False
        return name.endswith("!") or last_word(name) in words

    shown = {owner: {name for name in names if is_shown(owner, name)} for owner, names in interface.items()}
    return {owner: names for owner, names in shown.items() if names}


def documented_interface(release):
    return shown_in_manual(release, collect(release, declared_exports(release.directory)))


def without_upgrade_step(changes):
    """The changes whose name the upgrade page does not give in code font."""
    code = re.findall(r"`([^`\n]+)`", UPGRADE_PAGE.read_text())
    listed = {word for span in code for word in WORD.findall(span)}
    routes = {re.sub(r"{.*?}", "{}", span) for span in code}

    def is_listed(change):
        route = re.fullmatch(r"removed: route \w+ (\S+) (\w+)", change)
        return f"{route[2].upper()} {route[1]}" in routes if route else last_word(change) in listed

    return [change for change in changes if not is_listed(change)]


def breaking_changes(old, new):
    """Names that were removed, and parameters that became required. The parts of a removed name are not listed."""
    changes = []
    for owner, names in old.items():
        if owner in new:
            changes += [f"removed: {owner} {name}" for name in names - new[owner] if not name.endswith("!")]
        else:
            changes.append(f"removed: {owner}")
    for owner, names in new.items():
        parent, _, function = owner.removesuffix("()").rpartition(".")
        if function in old.get(parent, set()) | old.get(parent.replace("python ", "module "), set()):
            changes += [f"now required: {owner} {name[:-1]}" for name in names - old.get(owner, set()) if name.endswith("!")]
    return sorted({change for change in changes if not change.startswith(tuple(f"{parent}." for parent in changes))})


if __name__ == "__main__":
    interface = documented_interface(last_release())
    RECORD.write_text("".join("\t".join([owner, *sorted(interface[owner])]) + "\n" for owner in sorted(interface)))
