"""The PostgreSQL wire protocol, version 3.0.

`wire` encodes and decodes messages. `connect` takes a `url` through TLS and `scram` to a `connection.ServerConnection`, which runs one
exchange at a time and either streams the replies to a client or collects them. `libpq` sends psycopg's connections through the mesh as
well.
"""
