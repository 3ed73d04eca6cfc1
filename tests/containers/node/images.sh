#!/bin/bash
# Runs in the node: builds images from the downloads. Usage: images.sh PILOTFISH_COMPILE [full|slim|game|release|release-0.2|release-0.5|stores]...
set -euo pipefail
COMPILE=$1

import_bases() {
  tar -C /usr/bin -c catatonit | docker import --change 'ENTRYPOINT ["/catatonit", "-P"]' - registry.example/pause:1
  tar -C /state/base -c . | docker import \
    --change 'ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin LANG=C.UTF-8' \
    --change 'ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=http://127.0.0.1:8000/wheels/' \
    - python:3.11-slim-trixie
}

build() {
  echo "Building $1"
  docker build --network host --tag "$@" > /state/log/build.log 2>&1 || { tail -n 40 /state/log/build.log; return 1; }
}

# build_release VERSION SOURCE [EXTRAS]. The Dockerfile of 0.2.0 has no argument that skips compilation.
build_release() {
  printf 'FROM python:3.11-slim-trixie\nENV PILOTFISH_COMPILE=0\n' | build interpreting-base -
  build "registry.example/released:$1" --file "$2/docker/Dockerfile" --build-arg BASE=interpreting-base --build-arg "EXTRAS=${3:-}" \
    --build-arg PILOTFISH_COMPILE=0 "$2"
}

docker image inspect python:3.11-slim-trixie > /dev/null 2>&1 || import_bases
for name in "${@:2}"; do
  case $name in
    full) build registry.example/pilotfish:local --file docker/Dockerfile --build-arg "PILOTFISH_COMPILE=$COMPILE" . ;;
    slim) build registry.example/pilotfish:local-slim --file docker/Dockerfile --build-arg "PILOTFISH_COMPILE=$COMPILE" --target slim . ;;
    game) build registry.example/roleplay:local --file examples/roleplay/Dockerfile . ;;
    release)
      build_release 0.4.0 /state/release
      build registry.example/roleplay:released --file /state/release/examples/roleplay/Dockerfile /state/release
      ;;
    release-0.2) build_release 0.2.0 /state/release-0.2 ;;
    release-0.5)
      build_release 0.5.0 /state/release-0.5 "[postgres]"
      build registry.example/roleplay:0.5.0 --file /state/release-0.5/examples/roleplay/Dockerfile /state/release-0.5
      ;;
    stores)
      build postgres:17-alpine tests/containers/stand_ins/postgres
      build redis:7.4-alpine tests/containers/stand_ins/redis
      ;;
    *) echo "unknown image: $name" >&2; exit 2 ;;
  esac
done
docker image prune --force > /dev/null
docker builder prune --force --filter until=72h > /dev/null
