# Builds from the node's own package server, as node/images.sh does, and leaves out the images that have no stand-in.
services:
  coordinator: { build: { network: host, args: { PILOTFISH_COMPILE: "${COMPILE:-0}" } } }
  eu-1: { build: { network: host, args: { PILOTFISH_COMPILE: "${COMPILE:-0}" } } }
  prometheus: { profiles: [absent] }
  alertmanager: { profiles: [absent] }
  grafana: { profiles: [absent] }
  qdrant:
    image: pilotfish-demo:local
    init: true
    entrypoint: [python, -m, tests.harness.qdrant_server]
    environment: { PYTHONPATH: /src }
    volumes: ["../tests:/src/tests:ro"]
