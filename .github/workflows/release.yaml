# A tag such as v0.3.0 publishes the wheels, sdists and chart as a GitHub release, and the image to GitHub Packages.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # make compat installs the previous release
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - name: Check that the tag matches the version
        run: test "$GITHUB_REF_NAME" = "v$(python -c 'import agent; print(agent.__version__)')"
      - run: make static compat
      - run: make dist COMPILE=0 IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: dist/

  compiled-wheels:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: pipx run --spec 'cibuildwheel>=3,<4' cibuildwheel --output-dir dist
        env:
          CIBW_BUILD: cp31{1,2,3,4}-manylinux_* cp31{1,2,3,4}-macosx_arm64
          CIBW_ENVIRONMENT: PILOTFISH_COMPILE=1
          CIBW_TEST_COMMAND: pilotfish version | grep compiled && pilotfish check --config {project}/config/minimal.yaml
      - uses: actions/upload-artifact@v4
        with:
          name: wheels-${{ matrix.runner }}
          path: dist/

  publish:
    needs: [packages, compiled-wheels]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - name: Build and push the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker build --file docker/Dockerfile --tag "$image" .
          docker run --rm "$image" version | grep compiled
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          docker push "$image"
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file CHANGELOG.md
