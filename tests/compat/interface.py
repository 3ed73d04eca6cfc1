"""Collect a build's public interface and compare it with the snapshots of the releases.

After a release: `COMPAT_RELEASES=<directory> python -m tests.compat.interface` records its snapshot.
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
from packaging.version import Version

from tests.compat.builds import KEY, Agent, group_configs, release_builds
from tests.harness.agent import ROOT
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

SNAPSHOTS = Path(__file__).with_name("interfaces")
PUBLIC_MODULES = (
    "sdk/pilotfish/**/*.py",
    "agent/client/*.py",
    "agent/hooks/*.py",
    "plugins/**/*.py",
    "agent/core/rediscluster/*.py",
    "agent/runtime/redis/manager/*.py",
    "agent/runtime/signatures.py",
)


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
    if not file.exists():
        return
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
    if not sdk.exists():
        return []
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
        if build.version != "0.1.0":
            config |= {"documents": {"data": f"{directory}/documents"}, "rooms": {}}
        with Agent(build, config, "coordinator") as agent:
            documents = {"admin": agent.get("/openapi.json"), "api": openapi(agent.api), "coordinator": openapi(f"{host}:15040")}
            agent.kill()
    for server, document in documents.items():
        for path, operations in document["paths"].items():
            owner = f"route {server} {re.sub(r'{.*?}', '{}', path)}"
            for method in operations.keys() & {"get", "head", "put", "post", "patch", "delete"}:
                yield owner, method
                if Version(build.version) >= Version("0.3.0"):  # earlier schemas were not generated from the code
                    yield from ((f"{owner} {method}", field) for field in body_fields(operations[method], document))
                for parameter in operations[method].get("parameters", ()):
                    if parameter.get("in") != "path":
                        yield owner, f"{method}?{parameter.get('name') or parameter['$ref']}"


def collect(build, exports, typescript=True):
    """`typescript` needs Node and the compiler."""
    script = Path(__file__).with_name("introspect.py")
    names = json.loads(build.run(script, sysconfig.get_path("purelib"), stdin=json.dumps(exports)))
    found = defaultdict(set, {owner: set(members) for owner, members in names.items()})
    values = yaml.safe_load((build.directory / "charts/pilotfish/values.yaml").read_text())
    for owner, member in (*chart_values(values), *compose_volumes(build), *routes(build), *(typescript_names(build) if typescript else ())):
        found[owner].add(member)
    return dict(found)


def load_snapshot(version):
    lines = (SNAPSHOTS / f"{version}.txt").read_text().splitlines()
    return {owner: set(members) for owner, *members in (line.split("\t") for line in lines)}


def released_exports():
    """The names to look up in each module, for `collect`."""
    exports = defaultdict(list)
    for path in SNAPSHOTS.iterdir():
        for owner, names in load_snapshot(path.stem).items():
            if owner.startswith("module "):
                exports[owner.removeprefix("module ")] += names
    return exports


def breaking_changes(old, new):
    """Names that were removed, and parameters that became required. Additions are compatible."""
    changes = [f"removed: {owner} {name}" for owner in old for name in old[owner] - new.get(owner, set()) if not name.endswith("!")]
    for owner, names in new.items():
        parent, _, function = owner.removesuffix("()").rpartition(".")
        if function in old.get(parent, set()) | old.get(parent.replace("python ", "module "), set()):
            changes += [f"now required: {owner} {name[:-1]}" for name in names - old.get(owner, set()) if name.endswith("!")]
    return sorted(changes)


if __name__ == "__main__":
    for release in release_builds():
        interface = collect(release, declared_exports(release.directory))
        lines = ["\t".join([owner, *sorted(interface[owner])]) + "\n" for owner in sorted(interface)]
        (SNAPSHOTS / f"{release.version}.txt").write_text("".join(lines))
