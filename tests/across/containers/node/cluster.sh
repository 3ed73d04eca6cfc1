#!/bin/bash
# Runs in the node, after images.sh: starts a one-node Kubernetes cluster with DNS and volumes, or starts it again after a power cut.
# The arguments are the images to give it.
set -euo pipefail
. tests/across/containers/node/common.sh

write_credentials() {
  local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -quiet)
  local leaf=(-addext basicConstraints=CA:FALSE)
  "${new[@]}" -keyout ca.key -out ca.crt -subj /CN=ca -addext keyUsage=keyCertSign
  "${new[@]}" -keyout api.key -out api.crt -subj /CN=api -CA ca.crt -CAkey ca.key "${leaf[@]}" \
    -addext "subjectAltName=IP:$NODE_IP,IP:${SERVICE_NETWORK%.*}.1"
  "${new[@]}" -keyout admin.key -out admin.crt -subj /O=system:masters/CN=admin -CA ca.crt -CAkey ca.key "${leaf[@]}"
  "${new[@]}" -keyout front-ca.key -out front-ca.crt -subj /CN=front-ca -addext keyUsage=keyCertSign
  "${new[@]}" -keyout front.key -out front.crt -subj /CN=system:auth-proxy -CA front-ca.crt -CAkey front-ca.key "${leaf[@]}"
  openssl genrsa -out accounts.key 2048
  kubectl config set-cluster node --server "https://$NODE_IP:6443" --certificate-authority ca.crt
  kubectl config set-credentials admin --client-certificate admin.crt --client-key admin.key
  for context in node eu us; do kubectl config set-context $context --cluster node --user admin; done
  kubectl config use-context node
}

# The aggregation layer's client has the name that k3s gives it.
start_control_plane() {
  spawn etcd --data-dir etcd --unsafe-no-fsync
  spawn kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$NODE_IP" --bind-address="$NODE_IP" \
    --authorization-mode=RBAC --service-cluster-ip-range="$SERVICE_NETWORK" \
    --tls-cert-file=api.crt --tls-private-key-file=api.key --client-ca-file=ca.crt \
    --service-account-issuer=https://kubernetes.default.svc \
    --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
    --kubelet-client-certificate=admin.crt --kubelet-client-key=admin.key --kubelet-preferred-address-types=InternalIP \
    --requestheader-client-ca-file=front-ca.crt --requestheader-allowed-names=system:auth-proxy \
    --requestheader-username-headers=X-Remote-User --proxy-client-cert-file=front.crt --proxy-client-key-file=front.key
  retry 180 kubectl get --raw /readyz
  spawn kube-controller-manager --kubeconfig=admin.conf --leader-elect=false --secure-port=0 --use-service-account-credentials \
    --service-account-private-key-file=accounts.key --root-ca-file=ca.crt
  spawn kube-scheduler --kubeconfig=admin.conf --leader-elect=false --secure-port=0
}

# Image collection is off, because a deleted image could not be pulled again.
start_kubelet() {
  cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: { x509: { clientCAFile: /state/k8s/ca.crt } }
clusterDNS: [$NODE_IP]
clusterDomain: cluster.local
resolvConf: ""
failCgroupV1: false
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: { memory.available: 100Mi, nodefs.available: 1Gi, imagefs.available: 1Gi }
END
  spawn kubelet --kubeconfig=admin.conf --config=kubelet.yaml --node-ip="$NODE_IP"
  # The size of the conntrack table belongs to the whole machine.
  spawn kube-proxy --kubeconfig=admin.conf --cluster-cidr="$POD_NETWORK" --conntrack-max-per-core=0 --oom-score-adj=0
}

# It caches for 30 s, like kubeadm's.
start_dns() {
  cat > Corefile <<END
cluster.local {
  bind $NODE_IP
  kubernetes cluster.local {
    kubeconfig $KUBECONFIG
    ttl 30
  }
  cache 30
}
. {
  bind $NODE_IP
  template ANY ANY {
    rcode NXDOMAIN
  }
}
END
  spawn coredns -conf Corefile
}

# Owned by root, like a new disk.
create_volumes() {
  kubectl apply --filename - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  for number in $(seq 30); do
    install -d -m 700 "volumes/$number/lost+found"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume-$number }
spec:
  storageClassName: local
  capacity: { storage: 4Gi }
  accessModes: [ReadWriteOnce]
  local: { path: /state/k8s/volumes/$number }
  nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: [{ key: kubernetes.io/hostname, operator: Exists }] }] } }
END
  done | kubectl apply --filename -
}

imported_digest() {
  ctr --namespace k8s.io images list | sed 's|^docker.io/library/||' | awk -v name="$1" '$1 == name { print $3 }'
}

# Importing the full image takes most of a minute, so containerd keeps what an earlier cluster of this run imported.
# A tag that it knows may name an earlier build, so the image's ID decides.
import_images() {
  local missing=() current
  for image in "$@"; do
    current=$(imported_digest "$(docker image inspect --format '{{.Id}}' "$image")")
    if [ -z "$current" ] || [ "$current" != "$(imported_digest "$image")" ]; then missing+=("$image"); fi
  done
  [ ${#missing[@]} = 0 ] || docker save "${missing[@]}" | ctr --namespace k8s.io images import -
}

mkdir -p /state/k8s
cd /state/k8s
import_images registry.example/pause:1 "$@"
[ -f admin.conf ] || write_credentials
start_control_plane
start_kubelet
start_dns
retry 180 kubectl wait node/node --for condition=Ready --timeout 0s
retry 180 kubectl get serviceaccount default
create_volumes
