"""A server with OpenAI's `/v1/embeddings`, and a deterministic model for it."""

import json
import re
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from zlib import crc32

SYNONYMS = [
    "live moved home relocated",
    "pet rabbit bunny hound",
    "eat vegetarian dinner meat",
    "family sister brother sibling",
    "ship vessel boat",
]
_CONCEPTS = {word: number for number, group in enumerate(SYNONYMS) for word in group.split()}


def embed_concepts(text, dimensions=256):
    """A bag of words in which `SYNONYMS` are the same word, and weigh much more than others."""
    vector = [0.0] * dimensions
    for word in re.findall(r"\w{3,}", text.lower()):
        if word in _CONCEPTS:
            vector[_CONCEPTS[word]] += 1.0
        else:
            vector[len(SYNONYMS) + crc32(word.encode()) % (dimensions - len(SYNONYMS))] += 0.05
    return vector


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self):
        server = self.server
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        server.batches.append(body["input"])
        server.is_responding.wait(120)
        status = server.status_for(body["input"]) if self.path == "/v1/embeddings" else 404
        if server.is_ollama and not self.headers["Host"].endswith(".localhost"):
            self.wfile.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
            return
        items = [{"index": index, "embedding": server.embed(text)} for index, text in enumerate(body["input"])]
        data = json.dumps({"data": items[::-1]} if status == 200 else {"error": {"message": f"cannot embed {body['input']}"}}).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


class EmbeddingServer(ThreadingHTTPServer):
    """Clear `is_responding` to make it hang, and replace `status_for` to make it fail."""

    def __init__(self, embed=embed_concepts):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.embed = embed
        self.status_for = lambda texts: 200
        self.batches = []
        self.is_ollama = False
        self.is_responding = threading.Event()
        self.is_responding.set()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.is_responding.set()
        self.shutdown()
        self.server_close()

    @property
    def texts(self):
        return [text for batch in self.batches for text in batch]

    def added_to(self, sections, **settings):
        """An agent's settings with this server. The long wait keeps a busy machine from looking like a slow server."""
        services = {**sections.get("services", {}), "embedder": {"hosts": ["embedder"], "endpoints": [self.address]}}
        embeddings = {"upstream": "http://embedder/v1", "model": "concepts", "wait": "30s", **settings}
        return {**sections, "services": services, "chat": {**sections.get("chat", {}), "embeddings": embeddings}}
