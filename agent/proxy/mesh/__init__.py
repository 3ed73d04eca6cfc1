"""Connects the proxy to the cluster's gossip: endpoints, load, endpoint health and purges."""
