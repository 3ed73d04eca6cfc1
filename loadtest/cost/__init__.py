"""CPU per message, token and room edit, beside the servers that an application would otherwise run."""
