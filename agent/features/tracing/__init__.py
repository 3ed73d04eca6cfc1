"""Request tracing with OTLP export."""
