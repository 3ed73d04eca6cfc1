"""The coordinator's storage: one interface, with etcd, consensus group and in-memory backends.

The coordinator needs only keys, transactions, watches and an election. Leadership is a leased key, whose revision every transaction
checks.
"""
