"""Traffic to model servers: prompts, prefix affinity, server load and token accounting."""
