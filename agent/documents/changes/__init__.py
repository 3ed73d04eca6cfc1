"""Listings, watches and change streams: how a committed change reaches its readers."""
