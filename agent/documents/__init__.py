"""Geo-replicated documents and personas. See docs/internals/document-replication.md."""
