"""Failure prediction from resource trends, and the rules that make recovery safe."""
