"""Enforces grants on the admin API, the application API and cluster members, and keeps the audit trail."""
