"""Write-ahead log logic without I/O: records, segments and crash recovery."""
