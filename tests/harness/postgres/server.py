"""Real PostgreSQL servers on loopback. `initdb` runs once per test process, and each server starts from a copy of its output."""

import atexit
import functools
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import psutil
import psycopg

from tests.harness.programs import require_program
from tests.harness.wait import BOUND_S, wait_until

USER, PASSWORD = "postgres", "secret"
NOBODY = 65534
# PostgreSQL refuses to run as root.
RUN_AS = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "shared_buffers": "32MB",
    "fsync": "off",  # tests kill processes, not the machine
    "jit": "off",
    "autovacuum": "off",
    "wal_level": "logical",
    "max_prepared_transactions": "50",
    "wal_retrieve_retry_interval": "50ms",
}


def _give_to_server(path):
    if RUN_AS:
        for entry in (path, *path.rglob("*")):
            os.chown(entry, NOBODY, NOBODY)


@functools.cache
def _workspace():
    path = Path(tempfile.mkdtemp(prefix="pilotfish-pg-", dir="/tmp" if RUN_AS else None))
    _give_to_server(path)
    path.chmod(0o711)
    atexit.register(shutil.rmtree, path, ignore_errors=True)
    return path


@functools.cache
def server_programs():
    """The folder of the server's programs, copied if the server's user cannot reach the installation."""
    prefix = Path(require_program("postgres")).resolve().parents[1]
    if not RUN_AS or all(folder.stat().st_mode & 0o001 for folder in (prefix, *prefix.parents)):
        return prefix / "bin"
    copy = _workspace() / "install"
    for folder in ("bin", "lib", "share"):
        shutil.copytree(prefix / folder, copy / folder, symlinks=True, ignore=shutil.ignore_patterns("terminfo", "bitcode", "*.a"))
    # The programs contain absolute paths, which conda pads with NUL bytes so that they can be relocated.
    paths = re.compile(re.escape(bytes(prefix)) + rb"(/[\w/]*)\0{%d}" % len(bytes(copy)))
    for program in (copy / "bin" / "postgres", copy / "bin" / "initdb"):
        program.write_bytes(paths.sub(lambda path: (bytes(copy) + path[1]).ljust(len(path[0]), b"\0"), program.read_bytes()))
    subprocess.run(["chmod", "-R", "a+rX", copy], check=True)
    return copy / "bin"


def every_psql():
    """The project's `psql`, and the system's if there is one, whose libpq is usually older."""
    return sorted({require_program("psql"), shutil.which("psql", path=os.defpath) or require_program("psql")})


def _process_options(**environ):
    return {"cwd": _workspace(), "env": {"PATH": os.defpath, "TZ": "UTC", "OPENSSL_CONF": os.devnull, **environ}, **RUN_AS}


def _run(program, *arguments):
    done = subprocess.run([server_programs() / program, *arguments], capture_output=True, text=True, check=False, **_process_options())
    assert done.returncode == 0, done.stderr


@functools.cache
def _template():
    password, data = _workspace() / "password", _workspace() / "template"
    password.write_text(PASSWORD)
    _give_to_server(password)
    options = ("--auth=scram-sha-256", "--encoding=UTF8", "--no-locale", "--no-sync", "--wal-segsize=1")
    _run("initdb", *options, "-U", USER, "--pwfile", password, data)
    return data


class PostgresServer:
    """A server with SCRAM authentication, as a context manager. Keyword arguments are server settings.

    `tls` is a (certificate file, key file) pair. `primary` makes this server a streaming replica of another.
    `copy_of` is the data directory of a stopped server to start from. `environ` adds to the server's environment.
    """

    def __init__(self, *, tls=None, primary=None, copy_of=None, environ=None, **settings):
        # A bound socket that never listens reserves the port across restarts.
        self._reservation = socket.socket()
        self._reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reservation.bind(("127.0.0.1", 0))
        self.port = self._reservation.getsockname()[1]
        self.settings = {**SETTINGS, **settings, "port": self.port}
        self.data = Path(tempfile.mkdtemp(dir=_workspace()))
        self.log = self.data.with_suffix(".log")
        self.process = None
        self.environ = environ or {}
        if primary is None:
            shutil.copytree(copy_of or _template(), self.data, dirs_exist_ok=True)
        else:
            _give_to_server(self.data)
            _run("pg_basebackup", "-d", primary.url(), "-D", self.data, "--write-recovery-conf", "--checkpoint=fast", "--no-sync")
        if tls is not None:
            self.settings["ssl"] = "on"
            for source, name in zip(tls, ("server.crt", "server.key"), strict=True):
                Path(shutil.copy(source, self.data / name)).chmod(0o600)
        _give_to_server(self.data)

    def url(self, database="postgres", user=USER, password=PASSWORD):
        return f"postgresql://{user}:{password}@127.0.0.1:{self.port}/{database}"

    def connect(self, database="postgres"):
        """A psycopg connection in autocommit mode."""
        return psycopg.connect(self.url(database), autocommit=True)

    def query(self, statement, parameters=None, database="postgres"):
        """The statement's rows, from a new connection."""
        with self.connect(database) as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else []

    def create_database(self, name):
        """The URL of a new, empty database."""
        self.query(f'CREATE DATABASE "{name}" STRATEGY file_copy')
        return self.url(name)

    def start(self):
        """Start the server, or restart it with its data and port."""
        command = [server_programs() / "postgres", "-D", self.data, *(f"--{name}={value}" for name, value in self.settings.items())]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **_process_options(**self.environ))
        wait_until(self._is_ready, "PostgreSQL to accept connections")
        return self

    def _is_ready(self):
        assert self.process.poll() is None, self.log.read_text()
        lines = (self.data / "postmaster.pid").read_text().split()
        return lines[:1] == [str(self.process.pid)] and lines[-1] == "ready"

    def processes(self):
        """The postmaster and its children."""
        postmaster = psutil.Process(self.process.pid)
        return [postmaster, *postmaster.children()]

    def kill(self):
        """SIGKILL every process of the server."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)  # it must not fork while its children are listed
        children = self.processes()[1:]
        for child in children:
            with suppress(psutil.NoSuchProcess):
                child.kill()
        wait_until(lambda: all(child.status() == psutil.STATUS_ZOMBIE for child in children), "the backends to exit")
        self.process.kill()
        self.process.wait(BOUND_S)

    def stop(self):
        """Immediate shutdown; the next start recovers from the WAL."""
        if self.process is not None and self.process.poll() is None:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait(BOUND_S)

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *exception):
        self.stop()
        self._reservation.close()
        shutil.rmtree(self.data, ignore_errors=True)
