# shellcheck shell=bash disable=SC2034
# The node's addresses, and helpers for the scripts beside this one.
NODE_IP=10.78.0.1
POD_NETWORK=10.78.0.0/16
SERVICE_NETWORK=10.96.0.0/16

# retry SECONDS COMMAND...
retry() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" > /dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out: ${*:2}" >&2; return 1; }
    sleep 1
  done
}

# Starts a daemon in the node.
spawn() { setsid --fork "$@" < /dev/null >> "/state/log/$1.log" 2>&1; }
