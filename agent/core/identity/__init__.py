"""Workload identity: configuration, authorization rules and the certificate authority."""
