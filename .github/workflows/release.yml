# A tag publishes a release. A manual run rehearses one: it builds and checks everything, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}

jobs:
  # No other job waits for this one, so the files are published even if it fails.
  variables:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make check-variables
        env:
          REGISTRY: ${{ vars.REGISTRY }}

  test:
    uses: ./.github/workflows/ci.yml

  packages:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    container: buildpack-deps:bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/python
      - run: make packages
      - name: Keep the package and its bill of materials
        uses: actions/upload-artifact@v7
        with:
          name: part-package-${{ runner.arch }}
          path: dist/callfs_*
          if-no-files-found: error
          overwrite: true
      - name: Keep one copy of both wheels and the source archive
        if: strategy.job-index == 0
        uses: actions/upload-artifact@v7
        with:
          name: part-python
          path: dist/callfs-*
          if-no-files-found: error
          overwrite: true

  bundle:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    container: buildpack-deps:bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/python
      - run: make check-release bundle
      - name: Keep the self-contained file and its bill of materials
        uses: actions/upload-artifact@v7
        with:
          name: part-bundle-${{ runner.arch }}
          path: dist/callfs-linux-*
          if-no-files-found: error
          overwrite: true

  files:
    needs: [packages, bundle]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: buildpack-deps:bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          path: dist/release
          merge-multiple: true
      - uses: ./.github/actions/python
      - run: make complete-release check-release-files
      - name: Keep the files, so that they can be tried even if one is missing
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist/release/*
          if-no-files-found: error
          overwrite: true

  image:
    if: github.event_name != 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: ./.github/actions/python
      - run: make image

  publish-files:
    if: github.event_name == 'push'
    needs: [test, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # for the other tags
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: dist/release
      - uses: ./.github/actions/python
      - run: make publish-release
        env:
          GH_TOKEN: ${{ github.token }}

  # The image follows the files, because they include the sources that its libraries require.
  publish-image:
    if: github.event_name == 'push'
    needs: publish-files
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # for the other tags
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - uses: ./.github/actions/python
      - run: make publish-image
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY: ${{ vars.REGISTRY }}
