"""Measures our own encoders beside the libraries that could replace them."""
