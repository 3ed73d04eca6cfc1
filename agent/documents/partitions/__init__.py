"""The partitioned format: 32 logs, each written by the agent that holds its lease.

`store` runs a batch over all partitions that this agent owns, and `partition` is one of them. Each commit replaces the partition's
position row by its number, so a former owner's commit fails. `leases` decides who owns what, `server` collects a batch's rows for one
database server, and `move` takes a partition to another server.
"""
