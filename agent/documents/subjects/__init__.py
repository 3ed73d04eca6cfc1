"""Carries an erasure beyond the partitions: to user tokens, the browser listeners and external stores. Runs on the event loop."""
