"""Keeps a real model's embeddings on disk, so that a benchmark computes each only once."""

import json
import sqlite3
import threading
from array import array
from pathlib import Path
from urllib.request import Request, urlopen


class EmbeddingCache:
    def __init__(self, upstream: str, model: str, path: Path) -> None:
        self._url = f"{upstream.rstrip('/')}/embeddings"
        self._model = model
        self._lock = threading.Lock()
        self._database = sqlite3.connect(path, check_same_thread=False, isolation_level=None)
        self._database.execute("PRAGMA synchronous = OFF")
        self._database.execute("CREATE TABLE IF NOT EXISTS vectors (model TEXT, text TEXT, vector BLOB, PRIMARY KEY (model, text))")

    def embed(self, text: str) -> list[float]:
        with self._lock:
            row = self._database.execute("SELECT vector FROM vectors WHERE model = ? AND text = ?", (self._model, text)).fetchone()
        if row is not None:
            return array("f", row[0]).tolist()
        body = json.dumps({"model": self._model, "input": [text]}).encode()
        with urlopen(Request(self._url, body, {"Content-Type": "application/json"}), timeout=60) as response:
            vector: list[float] = json.load(response)["data"][0]["embedding"]
        with self._lock:
            self._database.execute("INSERT OR IGNORE INTO vectors VALUES (?, ?, ?)", (self._model, text, array("f", vector).tobytes()))
        return vector
