#!/bin/bash
# Runs in the node: builds images from the downloads. Usage: images.sh 0|1|dist [full|slim|game|{release,slim,game}-VERSION|stores]...
# The first argument is PILOTFISH_COMPILE, or "dist" for the wheel that `make dist` built.
set -euo pipefail
if [ "$1" = dist ]; then
  AGENT_OPTIONS=(--file docker/Dockerfile --build-context wheel=dist)
else
  AGENT_OPTIONS=(--file docker/Dockerfile --build-arg "PILOTFISH_COMPILE=$1")
fi

import_bases() {
  tar -C /usr/bin -c catatonit | docker import --change 'ENTRYPOINT ["/catatonit", "-P"]' - registry.example/pause:1
  for base in /state/base-*; do
    tar -C "$base" -c . | docker import \
      --change 'ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin LANG=C.UTF-8' \
      --change 'ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=http://127.0.0.1:8000/wheels/' \
      - "python:${base#/state/base-}-slim-trixie"
  done
}

build() {
  echo "Building $1"
  docker build --network host --tag "$@" > /state/log/build.log 2>&1 || { tail -n 40 /state/log/build.log; return 1; }
}

build_release() {
  local source=/state/release-$1
  build "registry.example/released:$1" --file "$source/docker/Dockerfile" \
    --build-arg "EXTRAS=[postgres]" --build-arg PILOTFISH_COMPILE=0 "$source"
}

# Compiled if the checkout's image is, so that the two can be compared.
build_released_slim() {
  local source=/state/release-$1
  build "registry.example/released:$1-slim" --file "$source/docker/Dockerfile" --target slim --build-arg "PILOTFISH_COMPILE=${2/dist/1}" "$source"
}

build_released_game() {
  local source=/state/release-$1
  build "registry.example/roleplay:$1" --file "$source/examples/roleplay/Dockerfile" "$source"
}

docker image inspect python:3.14-slim-trixie > /dev/null 2>&1 || import_bases
for name in "${@:2}"; do
  case $name in
    full) build registry.example/pilotfish:local "${AGENT_OPTIONS[@]}" . ;& # the chart needs both
    slim) build registry.example/pilotfish:local-slim "${AGENT_OPTIONS[@]}" --target slim . ;;
    game) build registry.example/roleplay:local --file examples/roleplay/Dockerfile . ;;
    release-*) build_release "${name#release-}" ;;
    slim-*) build_released_slim "${name#slim-}" "$1" ;;
    game-*) build_released_game "${name#game-}" ;;
    stores)
      build postgres:17-alpine tests/across/containers/stand_ins/postgres
      build redis:7.4-alpine tests/across/containers/stand_ins/redis
      ;;
    *) echo "unknown image: $name" >&2; exit 2 ;;
  esac
done
docker image prune --force > /dev/null
docker builder prune --force --filter until=72h > /dev/null
