#!/bin/sh
# Checks that an image's agent becomes ready without privileges, and that its CNI plugin runs. Usage: check-image.sh IMAGE
set -eu
config="$(cd "$(dirname "$0")/.." && pwd)/config/minimal.yaml"
container=$(docker run --detach --network none --read-only --cap-drop ALL --volume "$config:/agent.yaml:ro" "$1" agent --config /agent.yaml)
trap 'docker logs "$container"; docker rm --force "$container"' EXIT
docker exec "$container" pilotfish pod await --timeout 120s
docker exec "$container" pilotfish status --once
docker exec "$container" /opt/pilotfish/libexec/pilotfish-cni
