"""Trace export over the OpenTelemetry protocol (OTLP)."""
