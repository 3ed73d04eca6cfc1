"""Serves online backups on the admin and coordinator APIs."""
