"""Simulated members and keys for groups that can run PBFT."""
