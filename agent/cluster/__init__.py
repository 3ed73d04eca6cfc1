"""Runs the cluster protocols in an agent: membership, gossip, the peer cache and consensus."""
