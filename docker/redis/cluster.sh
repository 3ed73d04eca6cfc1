#!/bin/sh
# Creates a cluster from these servers, unless it already exists.
for _ in $(seq 60); do
  redis-cli -h "${1%:*}" -p "${1#*:}" cluster info | grep cluster_state:ok && exit 0
  redis-cli --cluster create "$@" --cluster-yes
  sleep 1
done
exit 1
