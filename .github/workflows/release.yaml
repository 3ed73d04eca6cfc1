# A tag such as v0.10.0 publishes the wheels, sdists and chart as a GitHub release, and the images and chart to GitHub Packages.
# Each image's SBOM is a file of the release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash # with pipefail

jobs:
  checks:
    uses: ./.github/workflows/checks.yaml

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Check that the tag matches the version
        run: test "$GITHUB_REF_NAME" = "v$(python -c 'import agent; print(agent.__version__)')"
      - run: make dist COMPILE=0 IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
      - uses: actions/upload-artifact@v7
        with:
          name: dist-packages
          path: dist/
          if-no-files-found: error

  compiled-wheels:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - run: pipx run --spec 'cibuildwheel>=4,<5' cibuildwheel --output-dir dist
        env:
          CIBW_BUILD: cp31{4,5}-manylinux_* cp31{4,5}-macosx_arm64
          CIBW_ENVIRONMENT: PILOTFISH_COMPILE=1 PILOTFISH_OPTIMIZE=2
          CIBW_TEST_COMMAND: pilotfish version | grep compiled && pilotfish check --config {project}/config/minimal.yaml
      - uses: actions/upload-artifact@v7
        with:
          name: dist-wheels-${{ matrix.runner }}
          path: dist/
          if-no-files-found: error

  # Each architecture builds and starts its images on its own hardware. Nothing is pushed before every job has passed.
  images:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v6
      - run: |
          for target in pilotfish slim; do
            docker build --file docker/Dockerfile --target $target --build-arg PILOTFISH_COMPILE=1 --tag "$target:$ARCHITECTURE" .
            docker/check-image.sh "$target:$ARCHITECTURE"
          done
          docker save --output "$ARCHITECTURE.tar" "pilotfish:$ARCHITECTURE" "slim:$ARCHITECTURE"
      - run: mkdir sbom
      - uses: anchore/sbom-action@v0
        with:
          image: docker:pilotfish:${{ matrix.architecture }}
          output-file: sbom/pilotfish-${{ matrix.architecture }}.spdx.json
          upload-artifact: false
          upload-release-assets: false
      - uses: anchore/sbom-action@v0
        with:
          image: docker:slim:${{ matrix.architecture }}
          output-file: sbom/pilotfish-slim-${{ matrix.architecture }}.spdx.json
          upload-artifact: false
          upload-release-assets: false
      - uses: actions/upload-artifact@v7
        with:
          name: dist-sbom-${{ matrix.architecture }}
          path: sbom/
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        with:
          name: images-${{ matrix.architecture }}
          path: ${{ matrix.architecture }}.tar
          if-no-files-found: error
          retention-days: 7

  publish:
    needs: [checks, packages, compiled-wheels, images]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with: { pattern: dist-*, path: dist, merge-multiple: true }
      - uses: actions/download-artifact@v8
        with: { pattern: images-*, path: images, merge-multiple: true }
      - name: Push each image under one tag for both architectures
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          push() {
            for architecture in amd64 arm64; do
              docker tag "$1:$architecture" "$2-$architecture"
              docker push "$2-$architecture"
            done
            docker buildx imagetools create --tag "$2" "$2-amd64" "$2-arm64"
          }
          for archive in images/*.tar; do docker load --input "$archive"; done
          echo "$GH_TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          push pilotfish "$image"
          push slim "$image-slim"
      - name: Push the chart as an OCI artifact
        run: |
          echo "$GH_TOKEN" | helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
          helm push "dist/pilotfish-${GITHUB_REF_NAME#v}.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - name: Publish the release with its section of the changelog
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { wanted = ($2 == version); next } wanted' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file notes.md
