name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  TAG: ${{ github.ref_name }}

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        suite: [bookworm, trixie]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    container: buildpack-deps:${{ matrix.suite }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make release
      - name: Keep the package and its bill of materials
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.suite }}-${{ runner.arch }}
          path: dist/release/callfs_*
          if-no-files-found: error
      - name: Keep one copy of both wheels and the source archive
        if: strategy.job-index == 0
        uses: actions/upload-artifact@v7
        with:
          name: python
          path: dist/release/callfs-*
          if-no-files-found: error

  bundle:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    container: buildpack-deps:bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: make check-release bundle
      - name: Keep the self-contained file and its bill of materials
        uses: actions/upload-artifact@v7
        with:
          name: bundle-${{ runner.arch }}
          path: dist/callfs_*
          if-no-files-found: error

  files:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: dist/release
          merge-multiple: true
      - run: make publish-release
        env:
          GH_TOKEN: ${{ github.token }}

  image:
    needs: [test, build, bundle]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          fetch-depth: 0 # for the other tags
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - run: make publish-image
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY: ${{ vars.REGISTRY }}
