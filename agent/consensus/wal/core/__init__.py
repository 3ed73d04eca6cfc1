"""Write-ahead log logic without I/O: records, segments and crash recovery.

Each batch is one `pwritev2(RWF_DSYNC)` over zeros written 256 KiB ahead, which avoids a journal commit per write. A disk that loses a whole
sector of the last record, or the whole last segment, is indistinguishable from a torn write.

The log is our own, because a replica must tell a torn final write from corruption of acknowledged data, or it could forget a commit.
"""
