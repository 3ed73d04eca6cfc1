"""Sends events to the user's systems: a webhook, Kafka, RabbitMQ or Elasticsearch.

A `receiver` paces the attempts and counts them. It leaves each attempt to the sink that the URL's scheme selects, and only that sink's
client library is imported. Callers keep the order and retry: the change webhooks in `documents.events`, and the audit trail.
"""
