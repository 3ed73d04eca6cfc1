"""Secondary indexes over the fields of a collection's documents.

`definitions` turns a document into terms, which each replica writes in the same transaction as the document. `backfill` adds the terms
of older documents. `planner` chooses an index and a range for a query, and `api` scans it and checks the results against the documents.
"""
