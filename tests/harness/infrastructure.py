"""RabbitMQ and OpenSearch on their default ports, for slow tests that run in a network namespace of their own."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.harness.kubernetes.pod import privileges
from tests.harness.programs import require_program, require_slow_program
from tests.harness.proxy.tcp_server import connect
from tests.harness.wait import wait_until


@contextlib.contextmanager
def _server(command, port, folder, **environment):
    """A PID namespace ends the server's daemons with it. Its first process stays root, since changing users would undo `--kill-child`."""
    words = [require_program("unshare"), "--pid", "--kill-child", "sh", "-c", '"$@"; exit', "sh", *command]
    with subprocess.Popen(words, env={"HOME": str(folder), **environment}, cwd=folder, stdin=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: process.poll() is not None or not connect(f"127.0.0.1:{port}").close(), "the server", 240, 0.2)
            yield
        finally:
            process.kill()


def rabbitmq(folder):
    environment = {"PATH": f"{require_slow_program('bin/erl').parent}:{os.defpath}", "RABBITMQ_NODENAME": "test@localhost"}
    environment |= {f"RABBITMQ_{name}": str(folder / name) for name in ("MNESIA_BASE", "LOG_BASE", "ENABLED_PLUGINS_FILE")}
    environment |= {"RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1", "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1 +sbwt none"}
    return _server([require_slow_program("lib/rabbitmq/sbin/rabbitmq-server")], 5672, folder, **environment)


@contextlib.contextmanager
def opensearch():
    with tempfile.TemporaryDirectory() as folder:  # another user can reach it, unlike `tmp_path`
        home = Path(folder)
        shutil.copytree(require_slow_program("libexec/opensearch"), home, dirs_exist_ok=True)  # it writes beside its programs
        (home / "plugins").mkdir(exist_ok=True)
        for path in (home, *home.rglob("*")):
            os.chown(path, 65534, 65534)  # it refuses to run as root
        user = privileges({}, {"securityContext": {"runAsUser": 65534, "runAsGroup": 65534}})
        settings = ("-Ediscovery.type=single-node", "-Ecluster.routing.allocation.disk.threshold_enabled=false")
        java = {"JAVA_HOME": str(require_slow_program("lib/jvm")), "OPENSEARCH_JAVA_OPTS": "-Xms256m -Xmx256m"}
        with _server([*user, home / "bin" / "opensearch", *settings], 9200, home, PATH=os.defpath, **java):
            yield
