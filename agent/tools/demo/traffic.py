"""Generates low-rate demo traffic."""

import http.client
import random
import signal
import sys
import threading
from typing import Final

from agent.proxy.addresses import parse_address

PATHS: Final = ("/personas/ada", "/personas/bob", "/personas/eve", "/static/logo.svg", "/static/app.js", "/chat/now", "/feed/now")


class Traffic:
    """Sends `rate` requests per second through a proxy from a background thread, until `stop`."""

    def __init__(self, address: str, rate: float, paths: tuple[str, ...] = PATHS, seed: int = 1) -> None:
        self.sent = 0
        self.failed = 0
        """Number of 5xx responses."""
        self.unanswered = 0
        self._address = parse_address(address) or ("127.0.0.1", 0)
        self._rate = rate
        self._paths = paths
        self._rng = random.Random(seed)
        self._stopping = threading.Event()

    def start(self) -> None:
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> None:
        self._stopping.set()

    def _run(self) -> None:
        connection = http.client.HTTPConnection(*self._address, timeout=10)
        while not self._stopping.wait(1.0 / self._rate):
            try:
                connection.request("GET", self._rng.choice(self._paths))
                response = connection.getresponse()
                response.read()
                self.sent += 1
                if response.status >= 500:
                    self.failed += 1
            except OSError, http.client.HTTPException:
                self.unanswered += not self._stopping.is_set()
                connection.close()
        connection.close()


if __name__ == "__main__":
    # python -m agent.tools.demo.traffic HOST:PORT…: send ten requests per second to each until killed.
    for place in sys.argv[1:]:
        Traffic(place, 10.0, seed=hash(place)).start()
    signal.pause()
