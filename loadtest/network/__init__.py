"""Failover and QoS between regions, in network namespaces."""
