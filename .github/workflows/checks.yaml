# Runs .ci/run for each pull request and each push to main, and before a release.
name: checks

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash # with pipefail

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # make compat installs the earlier releases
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
      - name: Install micromamba
        run: |
          "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba
          sudo install "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      # A skipped test fails this step. Tests need root for network namespaces, and run servers from the checkout as other users.
      - run: |
          chmod o+x "$HOME"
          sudo env "PATH=$PATH" .ci/run
