"""Behind the README's configuration, real applications give each user their own pages, and share the public ones."""

import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.process.browser import Browser
from tests.harness.programs import require_program
from tests.harness.proxy.client import RawClient

ASSETS = [f"/script-{number}.js" for number in range(8)]
PERSONAL = ("/page", "/profile", "/export")
INDEX = """<link rel="icon" href="data:,"><script>
    const random = () => Math.floor(Math.random() * 1e9);
    for (const name of ["_ga", "_gid", "_fbp", "_gcl_au"]) {
        if (!document.cookie.includes(`${name}=`)) document.cookie = `${name}=1.1.${random()}`;
    }
    document.cookie = `_ga_X1B2C3=GS2.1.s${random()}$o1$g0`;
    const texts = (paths) => Promise.all(paths.map(async (path) => (await fetch(path)).text()));
</script>"""


@contextmanager
def behind_agent(name, *arguments):
    program = require_program("node") if name.endswith(".cjs") else sys.executable
    script = Path(__file__).with_name("applications") / name
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        process = subprocess.Popen([program, script, str(listener.fileno()), *arguments], pass_fds=[listener.fileno()])
    try:
        with RawClient(address, timeout_s=60) as direct:
            direct.get("/logo")
        services = yaml.safe_load((ROOT / "config" / "minimal.yaml").read_text())["services"]
        services["web"]["endpoints"] = [f"127.0.0.1:{address[1]}"]
        with AgentProcess({"services": services}) as agent:
            yield agent
    finally:
        process.kill()
        process.wait()


@pytest.fixture(params=["django_sessions.py", "express_keys.cjs"])
def client(request):
    with behind_agent(request.param) as agent, RawClient(agent.egress) as proxied:
        yield proxied


def sign_in(client, user):
    reply = client.get(f"/sign-in/{user}")
    cookie = reply.header("set-cookie")
    return f"Cookie: {cookie.partition(';')[0]}" if cookie else f"X-Api-Key: {reply.body.decode()}"


def fetch(client, target, *lines):
    reply = client.get(target, "test", *lines)
    return reply.body.decode(), "; hit" in reply.header("cache-status")


def test_users_get_their_own_pages_and_share_public_ones(client):
    ann, bob = sign_in(client, "ann"), sign_in(client, "bob")
    for is_hit in (False, True):
        assert fetch(client, "/chats", ann) == ("the chats of ann", is_hit)
        assert fetch(client, "/chats", bob) == ("the chats of bob", is_hit)
        assert client.get("/chats").status == 401
        assert fetch(client, "/home", ann) == ("welcome back", is_hit)
        assert fetch(client, "/home") == ("welcome", is_hit)
    assert [fetch(client, "/logo", *lines) for lines in ([ann], [bob], [])] == [("logo", False), ("logo", True), ("logo", True)]


@pytest.fixture(scope="module")
def tab():
    require_program("chromium")
    with Browser() as tab:
        tab.call("Network.enable")
        yield tab


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    (folder / "index.html").write_text(INDEX + "".join(f'<script src="{asset}"></script>' for asset in ASSETS) + "ready")
    for asset in ASSETS:
        (folder / asset[1:]).write_text(f"// {asset}")
    for user in ("ann", "bob", "nobody"):
        (folder / f"{user}.txt").write_text(f"for {user}")
    return folder


def hits(agent):
    return sum(service["outcomes"].get("hit", 0) for service in agent.get("/status")["services"].values())


def view(tab, agent):
    """Load the page with an empty browser cache, and return how many of its files were hits at the agent."""
    tab.call("Network.clearBrowserCache")
    before = hits(agent)
    tab.evaluate("document.body?.remove()")
    tab.open(f"{agent.url}/index.html")
    tab.shows("body", "ready")
    return hits(agent) - before


@pytest.mark.slow
@pytest.mark.parametrize("site", ["express_site.cjs", "django_site.py", "static_site.py"])
def test_browsers_get_hits_and_their_own_pages(tab, files, site):
    has_users = site != "static_site.py"
    visitors = ["nobody", "ann", "nobody", "bob", "nobody"] if has_users else ["nobody"] * 5
    seen, repeated = set(), []
    with behind_agent(site, files) as agent:
        for user in visitors:
            tab.call("Network.clearBrowserCookies")
            if user != "nobody":
                assert tab.evaluate(f"texts(['/sign-in/{user}'])") == ["signed in"]
            for _ in range(3):
                count = view(tab, agent)
                if user in seen:
                    repeated.append(count)
                seen.add(user)
                assert "_ga=" in tab.evaluate("document.cookie")
                if has_users:
                    assert tab.evaluate(f"texts({list(PERSONAL)})") == [f"for {user}"] * len(PERSONAL)
    assert sum(repeated) >= 0.9 * len(repeated) * (1 + len(ASSETS)), repeated
    assert tab.problems == []
