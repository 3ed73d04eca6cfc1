"""The storage thread, its batches of jobs, and its periodic work."""
