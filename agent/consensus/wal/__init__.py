"""Write-ahead log and snapshot storage, in memory or on disk. Threads do the writing, so the event loop never blocks."""
