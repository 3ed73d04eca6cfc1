"""mTLS between sidecars, and authorization of callers."""
