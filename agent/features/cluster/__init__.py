"""Cluster membership, gossip and endpoint discovery."""
