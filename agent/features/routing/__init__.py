"""Routing decisions for applications that connect to endpoints themselves, the learned balancing model, and model traffic."""
