#!/bin/bash
# Runs in the node when it starts: containerd, Docker, and a server for the downloaded packages.
# Like many network plugins, it rewrites the CNI configuration at each start.
set -euo pipefail
. tests/across/containers/node/common.sh

mkdir -p /etc/containerd /etc/cni/net.d /opt/cni/bin
cp --update /usr/lib/cni/{bridge,host-local,loopback} /opt/cni/bin
# Without CAP_SYS_RESOURCE, no process may lower its OOM score.
cat > /etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "registry.example/pause:1"
  restrict_oom_score_adj = true
  cni = { bin_dir = "/opt/cni/bin", conf_dir = "/etc/cni/net.d" }
END
cat > /etc/cni/net.d/10-pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "$POD_NETWORK", "gateway": "$NODE_IP"}}]}
END
spawn containerd
retry 60 ctr version
spawn dockerd --containerd /run/containerd/containerd.sock
retry 120 docker info
iptables --policy FORWARD ACCEPT # Docker's policy would drop the pods' traffic
spawn busybox httpd -f -p 127.0.0.1:8000 -h /state/repo
