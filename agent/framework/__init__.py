"""The contract between the agent and its features: settings, `FeatureSpec`, `Feature`, `AgentContext` and metric families."""
