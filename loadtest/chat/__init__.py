"""Compares routers on chat traffic, against model servers with continuous batching and a prefix cache."""
