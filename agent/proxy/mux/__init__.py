"""Carries many HTTP/1 connections over one mTLS connection between two sidecars (docs/internals/multiplexing.md)."""
