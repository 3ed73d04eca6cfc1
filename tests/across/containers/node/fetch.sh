#!/bin/bash
# Downloads everything that the node needs into $STATE, from Debian, PyPI and conda-forge. No other step uses the network.
#   base-VERSION/  Debian 13 with that Python, which stands in for the Dockerfiles' base image
#   root/  the node's file system: Debian 13 with Docker and containerd
#   repo/  the Debian packages and wheels that the Dockerfiles install
#   env/   Kubernetes, etcd, CoreDNS and Helm
#   helm3/ Helm 3
#   release-VERSION/  the source of each release from which the tests upgrade
set -euo pipefail
: "${STATE:?}"
CHECKOUT=$(realpath "$(dirname "$0")/../../../..")
declare -A RELEASES=([0.9.0]=1c2a4d6c)
PYTHON_VERSION=$(cat "$CHECKOUT/.python-version")

in_root() {
  unshare --mount --pid --fork --mount-proc="$1/proc" chroot "$1" env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "${@:2}"
}

check_tools() {
  [ "$(id -u)" = 0 ] || { echo "The container tests need root." >&2; exit 1; }
  for tool in debootstrap dpkg-scanpackages strip micromamba; do
    command -v $tool > /dev/null || { echo "The container tests need $tool; see docs/internals/testing.md." >&2; exit 1; }
  done
}

fetch_debian() {
  debootstrap --variant=minbase --include=ca-certificates,netbase,tzdata,libsqlite3-0,libffi8,libreadline8t64,libncursesw6,libexpat1 trixie base
  printf '#!/bin/sh\nexit 101\n' | install /dev/stdin base/usr/sbin/policy-rc.d # installing a package starts no service
  rm -rf base/var/cache/apt/archives/*.deb base/usr/share/{doc,man,info,locale}/*
  cp -a base root
  in_root root apt-get update
  in_root root apt-get install --yes --no-install-recommends --download-only \
    gcc libc6-dev nftables libgomp1 postgresql-client postgresql redis-server nginx
  cp root/var/cache/apt/archives/*.deb repo/debs
  (cd repo/debs && dpkg-scanpackages . > Packages)
  in_root root apt-get install --yes --no-install-recommends docker.io docker-cli docker-buildx docker-compose containerd runc \
    containernetworking-plugins iptables nftables iproute2 conntrack catatonit busybox procps curl openssl
}

# download_requirements SOURCE [EXTRA]...
download_requirements() {
  local python=python-$PYTHON_VERSION/bin/python
  "$python" - "$@" > requirements.txt <<'END'
import sys, tomllib
with open(f"{sys.argv[1]}/pyproject.toml", "rb") as file:
    project = tomllib.load(file)["project"]
extras = [name for extra in sys.argv[2:] for name in project["optional-dependencies"][extra]]
print("pip", "setuptools", "mypy[mypyc]", *project["dependencies"], *extras, sep="\n")
END
  "$python" -m pip download --quiet --no-cache-dir --dest repo/wheels --constraint "$1/constraints.txt" --requirement requirements.txt
}

fetch_wheels() {
  download_requirements "$CHECKOUT" postgres ml qdrant kafka rabbitmq age
  for version in "${!RELEASES[@]}"; do
    download_requirements "release-$version" postgres
  done
  # BusyBox's httpd lists no directories.
  (cd repo/wheels && for file in *.whl; do echo "<a href=\"$file\">$file</a>"; done > index.html)
}

# As in the official image, Python is in /usr/local, stripped, without tests or bytecode, and uses Debian's libraries where it can.
make_base() {
  local base=base-$1 prefix=python-$1 program=python$1 library
  cp -a base "$base"
  tar -C "$prefix" -c --exclude={site-packages,test,tests,idle_test,__pycache__,'libpython*.a','_tkinter*'} {bin,lib,include}/"$program" |
    tar -C "$base/usr/local" -x
  strip "$base/usr/local/bin/$program" "$base/usr/local/lib/$program"/lib-dynload/*.so
  ln -sf "$program" "$base/usr/local/bin/python3"
  ln -sf python3 "$base/usr/local/bin/python"
  for library in $(in_root "$base" sh -c "ldd /usr/local/lib/$program/lib-dynload/*.so" | awk '/=> not found/ { print $1 }' | sort -u); do
    cp --dereference "$prefix/lib/$library" "$base/usr/local/lib"
  done
  in_root "$base" sh -c 'ldconfig && /usr/local/bin/python -B -m ensurepip --default-pip'
  find "$base/usr/local" -name __pycache__ -prune -exec rm -r {} +
  echo 'deb [trusted=yes] http://127.0.0.1:8000/debs ./' > "$base/etc/apt/sources.list"
  rm -rf "$base"/var/lib/apt/lists/*
}

check_tools
mkdir -p "$STATE"
cd "$STATE"
rm -rf base base-* python-* root repo env helm3 release-*
mkdir -p repo/{debs,wheels}
for version in "${!RELEASES[@]}"; do
  git -C "$CHECKOUT" archive --prefix "release-$version/" "${RELEASES[$version]}" | tar -x
done
fetch_debian
micromamba create --yes --quiet --prefix "$STATE/python-$PYTHON_VERSION" --override-channels --channel conda-forge "python=$PYTHON_VERSION" pip
make_base "$PYTHON_VERSION"
fetch_wheels
rm -r base python-*
micromamba create --yes --quiet --prefix "$STATE/env" --override-channels --channel conda-forge \
  kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm=4 etcd coredns
micromamba create --yes --quiet --prefix "$STATE/helm3" --override-channels --channel conda-forge kubernetes-helm=3
