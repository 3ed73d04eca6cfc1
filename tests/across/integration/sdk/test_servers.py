"""The blocking SDK inside real application servers, which fork, run event loops and replace threads with greenlets."""

import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from pilotfish import Sidecar
from tests.harness.access import STATE
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow
CALLS = 12
GUNICORN = ("gunicorn", "--workers=2", "--graceful-timeout=1", "--bind=fd://{fd}", "guest_app:wsgi()")
SERVERS = {
    "sync, preloaded": (*GUNICORN, "--preload"),
    "threads": (*GUNICORN, "--threads=4"),
    "gevent": (*GUNICORN, "--worker-class=gevent"),
    "gevent, patched before the preload": (*GUNICORN, "--worker-class=gevent", "--preload", "--config=patch.py"),
    # Django's own database connections do not survive this order.
    "gevent, patched after the preload": (*GUNICORN, "--worker-class=gevent", "--preload", "--env=WITHOUT_DATABASE=1"),
    "uvicorn": ("uvicorn", "--fd={fd}", "--lifespan=off", "guest_app:asgi"),
}


@pytest.fixture(scope="module")
def address():
    with AgentProcess({**STATE, "objects": {}}) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture
def sidecar(address):
    with Sidecar(address, timeout_s=BOUND_S) as sidecar:
        sidecar.kv.put("count", "0")
        yield sidecar


@contextmanager
def running(arguments, folder, address, descriptors=(), **variables):
    import_path = os.pathsep.join([str(Path(__file__).parent), str(ROOT / "sdk")])
    environment = {**os.environ, "PYTHONPATH": import_path, "PILOTFISH_API": address, "HOME": str(folder), **variables}
    with subprocess.Popen([sys.executable, "-m", *arguments], cwd=folder, env=environment, pass_fds=descriptors) as server:
        try:
            yield
        finally:
            server.terminate()
            try:
                server.wait(BOUND_S)
            finally:
                server.kill()


@pytest.mark.parametrize("server", SERVERS)
def test_requests_share_a_lock_and_the_database_still_works(server, sidecar, address, tmp_path):
    (tmp_path / "patch.py").write_text("from gevent import monkey\nmonkey.patch_all()\n")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = [argument.format(fd=listener.fileno()) for argument in SERVERS[server]]
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with running(arguments, tmp_path, address, [listener.fileno()]), ThreadPoolExecutor(6) as threads:
            responses = threads.map(lambda _: httpx.get(f"{url}/count", timeout=BOUND_S, trust_env=False), range(CALLS))
            assert sorted(response.json() for response in responses) == [[count, 1] for count in range(1, CALLS + 1)]
            assert httpx.get(f"{url}/refresh", timeout=BOUND_S, trust_env=False).status_code == 200


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_celery_tasks_share_a_lock(pool, sidecar, address, tmp_path):
    from celery import Celery

    arguments = ("celery", "--app=guest_app:celery", "worker", f"--pool={pool}", "--concurrency=2", "--without-mingle", "--without-gossip")
    with RedisServer() as redis:
        broker = f"redis://{redis.address}"
        with running(arguments, tmp_path, address, BROKER=broker, C_FORCE_ROOT="1"), Celery(broker=broker, set_as_current=False) as celery:
            for _ in range(CALLS):
                celery.send_task("work")
            wait_until(lambda: sidecar.kv.get("count").text == str(CALLS), "the tasks", BOUND_S)
