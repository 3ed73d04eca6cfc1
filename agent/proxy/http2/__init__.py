"""HTTP/2 and gRPC, imported on first use."""
