"""Runs in a container.

serve SECONDS    a server that, after SIGUSR1, leaks its way to the limit in that time. After SIGUSR2 it does so at once.
                 After SIGHUP it fills the limit with page cache instead
leak BYTES       leaks that much each second
call URL...      a client
"""

import os
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from tempfile import TemporaryFile
from threading import Thread
from urllib.request import urlopen

LIMIT_BYTES = 128 * 2**20
BLOCK_BYTES = 2**18
READ_EVERY_S = 4
CLIENTS = 2
TRIGGERS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGHUP)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        time.sleep(0.5)  # so that a kill finds requests in flight
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *arguments):
        pass


def serve(seconds):
    signal.pthread_sigmask(signal.SIG_BLOCK, TRIGGERS)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    Thread(target=ThreadingHTTPServer(("", 8080), Handler).serve_forever, daemon=True).start()
    trigger = signal.sigwait(TRIGGERS)
    if trigger == signal.SIGUSR2:
        leak(LIMIT_BYTES)
    if trigger == signal.SIGHUP:
        read_file(LIMIT_BYTES // seconds)
    private_kib = int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0])
    leak((LIMIT_BYTES - 1024 * private_kib) // seconds)


def leak(bytes_per_s):
    leaked = []
    while True:
        leaked.append(b"x" * bytes_per_s)
        time.sleep(1)


def read_file(bytes_per_s):
    """Reads ever more of a file. Kubernetes counts only active pages, so all of them are read again and again."""
    with TemporaryFile() as file:
        file.truncate(LIMIT_BYTES)
        for second in count(0, READ_EVERY_S):
            for offset in range(0, min(second * bytes_per_s, LIMIT_BYTES), BLOCK_BYTES):
                os.pread(file.fileno(), BLOCK_BYTES, offset)
                os.pread(file.fileno(), BLOCK_BYTES, offset)
            time.sleep(READ_EVERY_S)


def call(url):
    """POST, which nothing repeats once it is sent. Prints a line for each request."""
    while True:
        try:
            with urlopen(url, b"", timeout=30) as response:
                outcome = response.status
        except OSError as error:
            outcome = repr(error)
        sys.stdout.write(f"{url} {outcome}\n")
        time.sleep(0.05 if outcome == 200 else 0.5)


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    elif sys.argv[1] == "leak":
        leak(int(sys.argv[2]))
    else:
        for target in sys.argv[2:] * CLIENTS:
            Thread(target=call, args=(target,)).start()
