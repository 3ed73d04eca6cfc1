"""The coordinator's storage: one interface, with etcd, consensus group and in-memory backends."""
