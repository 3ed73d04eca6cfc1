"""Balances passthrough traffic over the pods of Kubernetes Services."""
