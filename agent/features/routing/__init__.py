"""Routing decisions for applications that connect to endpoints themselves, and the learned balancing model."""
