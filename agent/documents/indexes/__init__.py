"""Secondary indexes over the fields of a collection's documents.

`definitions` turns a document into terms, which each replica writes in the same transaction as the document, and `planner` chooses an
index and a range for a query. `engine.backfill` adds the terms of older documents, and `api.queries` runs the queries.
"""
