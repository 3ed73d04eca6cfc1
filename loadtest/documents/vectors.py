"""Milliseconds to find the 10 nearest of one user's vectors: the built-in scan beside pgvector and sqlite-vec. Needs the `bench` extra."""

import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import apsw
import numpy
import sqlite_vec

from agent.chat.memories import memory_model
from agent.chat.memories.similarity import nearest
from agent.core.crdt.document import Document
from agent.core.crdt.editor import Editor
from agent.documents.scanner import Reader
from agent.documents.storage.database import Database
from agent.documents.storage.postgres import PostgresDatabase
from agent.documents.storage.sqlite import SqliteDatabase
from loadtest.documents.fleet import database_server

DIMENSIONS, COUNT, SIZES = 1536, 10, (100, 1000, 10_000)


def median_ms(search: Callable[[], object]) -> str:
    times = []
    for _ in range(9):
        began = time.perf_counter()
        search()
        times.append(time.perf_counter() - began)
    return f"{1000 * statistics.median(times):.1f}"


def index(databases: list[Database], user: str, vectors: list[bytes]) -> None:
    rows = []
    for number, vector in enumerate(vectors):
        with Editor(Document(), "a", 1, 1) as editor:
            memory_model.write(editor, memory_model.Memory(str(number), "", 0.5, 0, user), vector)
            rows.append((f"{user}/{number}", *memory_model.terms("p/memories/0", editor.document)[-1]))
    for database in databases:
        database.begin(write=True)
        for row in rows:
            database.execute("INSERT INTO @terms VALUES (0, '', ?, ?, ?, ?)", *row)
        database.commit()


def main() -> None:
    random = numpy.random.default_rng(0)
    with tempfile.TemporaryDirectory() as directory, database_server() as server, closing(server.connect()) as postgres:
        databases = [SqliteDatabase(Path(directory), "bench"), PostgresDatabase(server.url())]
        for database in databases:
            database.open()
            database.create_terms()
            database.commit()
        embedded = apsw.Connection(f"{directory}/vec.sqlite")  # many builds of Python's sqlite3 cannot load extensions
        embedded.enable_load_extension(True)  # noqa: FBT003
        embedded.load_extension(sqlite_vec.loadable_path())
        embedded.execute(f"CREATE VIRTUAL TABLE v USING vec0(owner text partition key, e float[{DIMENSIONS}] distance_metric=cosine)")
        postgres.execute(
            f"CREATE EXTENSION vector; CREATE TABLE v (id serial, owner text, e vector({DIMENSIONS})); CREATE INDEX ON v (owner)"
        )
        print("| Vectors | Scan on SQLite | sqlite-vec | Scan on PostgreSQL | pgvector | Exact results found by the scan |")
        print("|---|---|---|---|---|---|")
        for size in SIZES:
            vectors, user = random.normal(size=(size + 1, DIMENSIONS)).astype("<f4"), f"u{size}"
            query, vectors = vectors[0], vectors[1:]
            index(databases, user, [vector.tobytes() for vector in vectors])
            with embedded:
                embedded.executemany("INSERT INTO v (owner, e) VALUES (?, ?)", ((user, vector.tobytes()) for vector in vectors))
            with postgres.cursor().copy("COPY v (owner, e) FROM STDIN") as copy:
                for vector in vectors:
                    copy.write_row((user, "[" + ",".join(f"{number:.4f}" for number in vector.tolist()) + "]"))
            postgres.execute("ANALYZE")
            scans = [partial(nearest, Reader(database, None), "p", user, query.tobytes(), COUNT + 8) for database in databases]
            select = "SELECT rowid FROM v WHERE e MATCH ? AND k = ? AND owner = ?"
            searches = (
                scans[0],
                lambda query=query, user=user, select=select: embedded.execute(select, (query.tobytes(), COUNT, user)).fetchall(),
                scans[1],
                partial(
                    postgres.execute, "SELECT id FROM v WHERE owner = %s ORDER BY e <=> %s LIMIT %s", (user, str(query.tolist()), COUNT)
                ),
            )
            exact = {f"{user}/{row}" for row in numpy.argsort(-(vectors @ query) / numpy.linalg.norm(vectors, axis=1))[:COUNT]}
            print(f"| {size:,} | {' | '.join(map(median_ms, searches))} | {len(exact & set(scans[0]()))} of {COUNT} |", flush=True)
        for database in databases:
            database.close()


if __name__ == "__main__":
    main()
