"""Install into empty virtual environments, as users do, and run outside the checkout. Needs a package index."""

import re
import shutil
import subprocess
import venv
from urllib.request import urlopen

import pytest

from agent import __version__
from tests.across.compat.builds import CURRENT, Agent, Build
from tests.harness.agent import ROOT
from tests.harness.proxy.upstream import Upstream, response

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
EXAMPLE = "examples/roleplay/pilotfish_roleplay"


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    """A git repository with the working tree's sources, including uncommitted changes."""
    path = tmp_path_factory.mktemp("repository")
    for name in ("agent", "examples", "plugins", "sdk"):
        shutil.copytree(ROOT / name, path / name, ignore=shutil.ignore_patterns("__pycache__", "node_modules"))
    for name in ("pyproject.toml", "setup.py", "pilotfish_command.py", "README.md", "LICENSE", ".gitignore"):
        shutil.copy(ROOT / name, path)
    for command in (["init", "-q"], ["add", "."], ["commit", "--no-gpg-sign", "-qm", "Snapshot"]):
        subprocess.run(["git", "-c", "user.name=test", "-c", "user.email=test@example.com", *command], cwd=path, check=True)
    return path


def install(directory, requirement):
    venv.create(directory / "venv", symlinks=True)
    build = Build(directory / "venv/bin/python", directory)
    pip = Build(CURRENT.python, directory)
    pip.run("-m", "pip", "--python", build.python, "install", "--no-compile", "--constraint", ROOT / "constraints.txt", requirement)
    return build


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_installed_agent_proxies(source, repository, tmp_path, monkeypatch):
    monkeypatch.setenv("PILOTFISH_COMPILE", "0")
    requirement = f"git+{repository.as_uri()}"
    if source == "wheel":
        command = [CURRENT.python, "-m", "build", "--outdir", tmp_path, repository]  # builds the wheel from the sdist
        built = subprocess.run(command, cwd=ROOT, env=CURRENT.environ, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        assert built.returncode == 0 and "Package would be ignored" not in built.stdout, built.stdout
        (requirement,) = tmp_path.glob("*.whl")
    build = install(tmp_path, requirement)
    assert __version__ in build.run(tmp_path / "venv/bin/pilotfish", "version")
    assert build.run("-c", "import agent, pilotfish; print(pilotfish.__file__)").startswith(str(tmp_path))

    (site,) = tmp_path.glob("venv/lib/*/site-packages")
    tracked = subprocess.check_output(["git", "ls-files", "agent", "sdk/pilotfish", EXAMPLE], cwd=repository, text=True).splitlines()
    assert [
        name for name in tracked if not (site / re.sub("^sdk", "pilotfish_bundled", name).removeprefix("examples/roleplay/")).exists()
    ] == []
    on_pythonpath = Build(build.python, tmp_path, str(site))  # -S: no .pth file is read, as after `pip install --prefix`
    assert on_pythonpath.run("-S", "-c", "import agent, pilotfish.update; print(pilotfish.__file__)").startswith(str(site))
    assert "role-play app" in build.run("-m", "agent.tools.demo.roleplay", "--help")

    with Upstream(lambda request: response(f"hello {request.target}")) as upstream:
        config = {"services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}}
        with Agent(build, config) as agent, urlopen(f"{agent.url}/world", timeout=60) as reply:
            assert reply.read() == b"hello /world"


def test_distributions_and_an_application_coexist(repository, tmp_path, monkeypatch):
    monkeypatch.setenv("PILOTFISH_COMPILE", "0")
    build = install(tmp_path, repository)
    (tmp_path / "agent.py").write_text("raise SystemExit('the application has its own module named agent')")
    beside_application = Build(build.python, tmp_path, ".")
    assert __version__ in beside_application.run(tmp_path / "venv/bin/pilotfish", "version")
    beside_application.run(tmp_path / "venv/bin/pilotfish", "up", "--for", "1s")
    (tmp_path / "typed.py").write_text("import pilotfish\nreveal_type(pilotfish.Update().remove)")
    assert "pilotfish.update.Update" in Build(CURRENT.python, tmp_path).run("-m", "mypy", "--python-executable", build.python, "typed.py")

    def pip(*arguments):
        Build(CURRENT.python, tmp_path).run("-m", "pip", "--python", build.python, *arguments)

    pip("install", "--no-deps", "--target", tmp_path / "target", repository)
    program = "import sys; sys.path[:] = [p for p in sys.path if 'bundled' not in p]; "
    origin = program + "from pilotfish import Sidecar; import pilotfish.update; print(sys.modules[Sidecar.__module__].__file__)"
    assert Build(build.python, tmp_path / "target", str(tmp_path / "target")).run("-c", origin).startswith(str(tmp_path / "target"))

    for removed in ("pilotfish-sdk", "pilotfish"):
        pip("install", "--no-deps", repository / "sdk")
        pip("uninstall", "--yes", removed)
        assert build.run("-c", "from pilotfish.update import Update; print(Update.__name__)") == "Update\n"


def test_sdk_installs_without_the_agent(repository, tmp_path):
    build = install(tmp_path, f"git+{repository.as_uri()}#subdirectory=sdk")
    (site,) = tmp_path.glob("venv/lib/*/site-packages")
    assert not {"agent", "msgspec", "uvloop"} & {path.name for path in site.iterdir()}
    (tmp_path / "agent.py").write_text("import sys, pilotfish\nwith pilotfish.Sidecar(admin=sys.argv[1]) as s: print(s.cache.list())")
    with Agent(CURRENT, {}) as agent:
        assert build.run("agent.py", agent.addresses["admin"]) == "[]\n"
