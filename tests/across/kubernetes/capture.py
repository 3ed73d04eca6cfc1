"""Searches the packets on the pods' links for a text."""

import contextlib
import socket
import threading
from collections import Counter

ETH_P_ALL = 3


@contextlib.contextmanager
def capture(text):
    """Yields a growing count of packets: under "all", and under source, destination and ports for those that contain the text."""
    counts, done = Counter(), threading.Event()

    def read(sock):
        while not done.is_set():
            with contextlib.suppress(TimeoutError):
                packet, (link, *_) = sock.recvfrom(1 << 16)
                if link.startswith("pod"):
                    counts["all"] += 1
                    if text in packet:
                        ports = int.from_bytes(packet[20:22]), int.from_bytes(packet[22:24])
                        counts[socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20]), *ports] += 1

    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_ALL)) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
        sock.settimeout(0.2)
        reader = threading.Thread(target=read, args=(sock,))
        reader.start()
        try:
            yield counts
        finally:
            done.set()
            reader.join()
