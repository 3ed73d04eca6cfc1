"""A stored full-text index of a document's log, in the table of terms. An application tells it which entries are messages, and their text.

`log_index` keeps a document's list of segments, `postings` is the format of one, and `log_indexer` builds those that a search lacks.
`merged` joins the segments of several documents in memory.
"""
