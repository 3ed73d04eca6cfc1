"""Full-text and vector search, in memory. `agent.documents.text_index` stores an index. These modules do no I/O.

`words` turns a text into terms, `posting_runs` holds their postings in memory, and `relevance` scores the texts that have them. `vectors`
finds the texts that are nearest to a query's `meaning`.
"""
