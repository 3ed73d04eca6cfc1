#!/bin/bash
# A machine for Docker and a kubelet: new namespaces with no route out, whose files are all in $STATE. Run fetch.sh first.
#   node.sh up | exec COMMAND... | down    down keeps only Docker's images and the logs
#   node.sh power-cut                      kills every process at once, and starts the node again with its files
#   node.sh reset                          starts the node again without its cluster and containers, but with all images
#   node.sh run COMMAND...                 starts the node, runs the command outside it, and removes the node
# In the node, the checkout is at /src, read-only, and $STATE is at /state.
set -euo pipefail
: "${STATE:?}"
SELF=$(realpath "$0")
CHECKOUT=$(realpath "$(dirname "$SELF")/../../../..")
# shellcheck source=tests/across/containers/node/common.sh
. "$(dirname "$SELF")/common.sh"

has_only_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# Children of the caller's cgroups, so that the caller's limits still apply.
# In v2, a cgroup with processes cannot pass controllers on, so the node is the caller's sibling.
own_cgroups() {
  if has_only_cgroup_v2; then
    local own
    own=$(sed -n 's/^0:://p' /proc/self/cgroup)
    echo "/sys/fs/cgroup${own%/*}/pilotfish-node-$$"
    return
  fi
  while IFS=: read -r _ name path; do
    name=${name#name=}
    [ -n "$name" ] || name=unified
    [ ! -d "/sys/fs/cgroup/$name" ] || echo "/sys/fs/cgroup/$name${path%/}/pilotfish-node-$$"
  done < /proc/self/cgroup
}

join_cgroups() {
  while read -r group; do
    [ ! -d "$group/init" ] || group=$group/init
    echo $BASHPID > "$group/cgroup.procs"
  done < "$STATE/cgroups"
}

init_pid() { pgrep --parent "$(cat "$STATE/pid")" --exact catatonit; }

up() {
  if has_only_cgroup_v2; then echo "The node is untested with cgroup v2." >&2; fi
  cd "$STATE"
  mkdir -p log
  own_cgroups > cgroups
  while read -r group; do
    mkdir "$group"
    if has_only_cgroup_v2; then continue; fi
    for file in cpuset.cpus cpuset.mems; do
      [ ! -f "$group/$file" ] || cat "$group/../$file" > "$group/$file"
    done
    # By default, the node's dozens of processes would together get the CPU time of one.
    [ ! -f "$group/cpu.shares" ] || echo 4096 > "$group/cpu.shares"
  done < cgroups
  (
    join_cgroups
    exec setsid unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child "$SELF" boot
  ) < /dev/null > log/node.log 2>&1 &
  echo $! > pid
  retry 60 init_pid
  if has_only_cgroup_v2; then delegate_controllers "$(cat cgroups)"; fi
  (in_node tests/across/containers/node/engines.sh)
}

# Moves the node's first processes into a leaf, so that Docker and the kubelet get the controllers.
delegate_controllers() {
  mkdir "$1/init"
  for process in "$(cat pid)" "$(init_pid)"; do echo "$process" > "$1/init/cgroup.procs"; done
  sed -E 's/[^ ]+/+&/g' "$1/cgroup.controllers" > "$1/cgroup.subtree_control"
}

mount_cgroups() {
  if has_only_cgroup_v2; then
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    return
  fi
  mount -t tmpfs tmpfs sys/fs/cgroup
  for hierarchy in /sys/fs/cgroup/*; do
    local name=${hierarchy##*/}
    mkdir "sys/fs/cgroup/$name"
    case $name in
      unified) mount -t cgroup2 cgroup2 "sys/fs/cgroup/$name" ;;
      systemd) mount -t cgroup -o none,name=systemd cgroup "sys/fs/cgroup/$name" ;;
      *) mount -t cgroup -o "$name" cgroup "sys/fs/cgroup/$name" ;;
    esac
  done
}

# The kubelet and kube-proxy would change these for the whole machine. The kubelet exits unless it reads the values that it wants.
protect_kernel_settings() {
  for shared in proc/sys/{kernel,vm,fs} sys/{module,kernel}; do
    mount --bind -o ro "$shared" "$shared"
  done
  for wanted in kernel/panic=10 kernel/panic_on_oops=1 vm/overcommit_memory=1; do
    copy=$(mktemp -p run)
    echo "${wanted#*=}" > "$copy"
    mount --bind "$copy" "proc/sys/${wanted%=*}"
  done
}

# Runs as the namespaces' PID 1.
boot() {
  mount --bind root root
  cd root
  mkdir -p state src old ".$(dirname "$STATE")"
  ln -sfn /state ".$STATE" # so that a path names the same file inside and outside
  mount --bind "$STATE" state
  mount --bind -o ro "$CHECKOUT" src
  mount -t proc proc proc
  mount -t sysfs sysfs sys
  mount --rbind /dev dev
  mount_cgroups
  protect_kernel_settings
  hostname node
  echo "127.0.0.1 localhost node" > etc/hosts
  echo "nameserver 127.0.0.1" > etc/resolv.conf
  pivot_root . old
  cd /
  hash -r
  umount --lazy /old
  mount --make-rshared /
  ip link set lo up
  ip link add cni0 type bridge
  ip address add "$NODE_IP/16" dev cni0
  ip link set cni0 up
  ip route add "$SERVICE_NETWORK" dev cni0 # for the API server's calls to webhooks
  echo 1 > /proc/sys/net/ipv4/ip_forward
  # With that route, ICMP redirects would use up the rate limit of kube-proxy's refusals, and connections would time out instead.
  for interface in all cni0; do echo 0 > "/proc/sys/net/ipv4/conf/$interface/send_redirects"; done
  exec catatonit -P
}

in_node() {
  join_cgroups
  exec nsenter --target "$(init_pid)" --net --mount --pid --uts --ipc --cgroup --root --wd \
    env -i --chdir /src HOME=/root PATH=/state/env/bin:/usr/sbin:/usr/bin KUBECONFIG=/state/k8s/admin.conf "$@"
}

# Ending PID 1 ends every process, mount and firewall rule of the node.
power_off() {
  cd "$STATE"
  local init
  if [ -f pid ] && init=$(init_pid); then
    kill -KILL "$init"
    retry 120 test ! -e "/proc/$init"
  fi
  if [ -f cgroups ]; then
    while read -r group; do
      [ ! -d "$group" ] || retry 60 find "$group" -depth -type d -exec rmdir {} +
    done < cgroups
  fi
  rm -rf pid cgroups root/run/*
}

# Deleting the unpacked images can take minutes on a busy disk, so it goes on in the background.
discard() {
  local trash
  trash=$(mktemp -d trash.XXXXXX)
  for path in "$@"; do
    [ ! -e "$path" ] || mv "$path" "$trash/${path//\//-}"
  done
  rm -rf "$trash" < /dev/null > /dev/null 2>&1 &
}

discard_cluster() { discard k8s root/etc/cni root/var/lib/{docker/containers,docker/volumes,docker/network,kubelet,cni}; }

down() {
  power_off
  discard_cluster
  discard root/var/lib/containerd
}

# containerd also keeps the records of the dead pods, which the next kubelet removes.
reset() {
  power_off
  discard_cluster
  up
}

run() {
  (down) # whatever a killed run has left
  trap down EXIT
  rm -rf "$STATE"/log "$STATE"/root/var/log/{pods,containers}
  (up)
  "$@"
}

case ${1:-} in
  up | boot | down | reset | run) "$@" ;;
  power-cut) power_off; up ;;
  exec) in_node "${@:2}" ;;
  *) sed -n '2,7s/^# //p' "$SELF" >&2; exit 2 ;;
esac
