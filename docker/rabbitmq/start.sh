#!/bin/bash
# start.sh COMMAND...
# Prepares a node to form a cluster with the first one, on the host `rabbitmq`, and runs the command.
set -eu

# The oldest node founds the cluster, and that must be the first, which may already have queues.
if [ "$HOSTNAME" != rabbitmq ]; then
  until (: < /dev/tcp/rabbitmq/25672) 2> /dev/null; do sleep 1; done
fi

# A node's data belongs to its name. A first node whose data is named after a container's ID keeps that name.
newest=
for folder in "$FIRST_NODE_DATA"/rabbit@????????????; do
  if [ -d "$folder" ] && [ "$folder" -nt "$newest" ]; then newest=$folder; fi
done
export FIRST_NODE=rabbit@rabbitmq
if [ -n "$newest" ]; then
  FIRST_NODE=${newest##*/}
  read -r address _ < <(getent ahostsv4 rabbitmq)
  echo "$address ${FIRST_NODE#*@}" >> /etc/hosts
fi
if [ "$HOSTNAME" = rabbitmq ]; then
  echo "NODENAME=$FIRST_NODE" > "${RABBITMQ_CONF_ENV_FILE:-/etc/rabbitmq/rabbitmq-env.conf}" # rabbitmqctl reads it too
fi

install -m 600 <(printf only-for-a-laptop) "$HOME/.erlang.cookie"
exec "$@"
