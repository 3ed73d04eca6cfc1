"""Removes a subject's data from one partition, and records that it is gone. Runs on the storage thread."""
