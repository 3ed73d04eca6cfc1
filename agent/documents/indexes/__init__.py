"""Secondary indexes: rows that each replica derives from its documents, and the queries that read them."""
