"""Change webhooks: one replica follows the change feed and posts signed events."""
