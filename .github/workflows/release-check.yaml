# Runs the stages of `make release-check` side by side, on request.
name: release-check

on:
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash # with pipefail

jobs:
  suites:
    strategy:
      fail-fast: false
      matrix:
        stages:
          - site dist test-proxy test-cache test-cluster
          - dist test-consensus test-documents test-database
          - dist test-fleet test-roleplay
          - dist test-across
          - compare-released test-released test-kubernetes
          - dist test-containers
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the upgrade tests install the last release
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15" # for the README's examples
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install micromamba and debootstrap
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba
          sudo install "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
          sudo apt-get update
          sudo apt-get install --yes debootstrap debian-archive-keyring dpkg-dev
      # Tests need root for network namespaces, and run servers from the checkout as other users.
      - run: |
          chmod o+x "$HOME"
          sudo env "PATH=$PATH" make system-packages release-check ARGS="${{ matrix.stages }}"
