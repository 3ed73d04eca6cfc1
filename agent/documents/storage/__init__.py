"""The two engines behind one interface, `database.Database`: an embedded SQLite file, and a PostgreSQL schema that agents share.

A batch describes its reads as a `batches.Lookup` and its writes as `batches.Rows`. PostgreSQL runs each as one call of a function in
`postgres_functions`. `postgres.Hosts` chooses among a connection string's servers, `watchdog` ends statements that hang, and
`sqlite.Reserve` keeps disk space with which a full SQLite store can still delete.
"""
